// A node: how far it is from its limits, what takes its memory, what it listens to, and when certificates end. Of a
// cluster all nodes, and one of them closely.

import { useEffect, useState } from 'preact/hooks';
import { type ApiError, at, get } from '../lib/api';
import { isKnown, isLeading, nodeSentence } from '../lib/cluster';
import { bytes, count, moment, span, visible } from '../lib/format';
import { historyQuery, lengthLine } from '../lib/history';
import { useLive } from '../lib/live';
import { range } from '../lib/prefs';
import { place } from '../lib/router';
import { may } from '../lib/session';
import type { ClusterLink, Node, NodeState, Overview, Rate } from '../lib/types';
import { NotAllowed } from '../ui/actions';
import { Chart } from '../ui/chart';
import { Box, Facts, Name, Part, RangeChoice, State } from '../ui/parts';
import { List } from '../ui/table';
import { AwayNode, Balancing, ClusterSentence, Grow, NodeList, NodeStatus, Service } from './cluster';
import { NodeMeters } from './now';

export function NodePage() {
  const isAllowed = may.monitor.value;
  const nodes = useLive<NodeState[]>(isAllowed ? 'nodes' : null);
  const all = nodes.data ?? [];
  const isCluster = all.length > 1;
  return (
    <>
      <header class="page-head">
        <div>
          <h1>{isCluster ? 'Nodes' : 'Node'}</h1>
          {isCluster ? (
            <ClusterSentence nodes={all} />
          ) : (
            all.filter(isKnown).map((node) => (
              <p key={node.name} class="muted">
                {node.name}, up for {span(node.uptime)}
              </p>
            ))
          )}
        </div>
        {isAllowed && <RangeChoice />}
      </header>
      {!isAllowed && <NotAllowed needs="monitoring" />}
      {isAllowed && (
        <Part live={nodes}>
          {(nodes) =>
            isCluster ? (
              <Cluster nodes={nodes} />
            ) : (
              nodes.filter(isKnown).map((node) => <OneNode key={node.name} node={node} nodes={nodes} />)
            )
          }
        </Part>
      )}
    </>
  );
}

/** All nodes, and one of them closely: the one that was asked for, or first of all one that is away. */
function Cluster({ nodes }: { nodes: NodeState[] }) {
  // Stays open when others come and go.
  const [first] = useState(() => (nodes.find((node) => !node.running) ?? nodes[0])?.name);
  const open = place.value.query.open ?? first;
  const node = nodes.find(({ name }) => name === open) ?? nodes[0];
  if (!node) return null;
  return (
    <>
      <Box flush>
        <NodeList nodes={nodes} current={node.name} more />
      </Box>
      <Balancing nodes={nodes} />
      <div>
        <h2>
          <Name text={node.name} />
        </h2>
        <p class="sentence">
          <NodeStatus node={node} /> {nodeSentence(node)}
        </p>
      </div>
      {!node.running ? (
        <AwayWithPast key={node.name} node={node} nodes={nodes} />
      ) : !isKnown(node) ? (
        <p class="loading">It has only just come: it tells of itself in a moment.</p>
      ) : (
        <OneNode key={node.name} node={node} nodes={nodes} />
      )}
    </>
  );
}

type Memories = Record<string, number | string | { rss: number }>;

const PAST = 'mem_used,mem_used_details,disk_free,disk_free_details,memory';

const usePast = ({ name }: NodeState) =>
  useLive<Node & { memory?: Memories }>(
    `${at`nodes/${name}`}?${historyQuery().replaceAll('msg_rates', 'node_stats')}&memory=true&columns=${PAST}`,
  );

/** Its memory may say why it is away. */
function AwayWithPast({ node, nodes }: { node: NodeState; nodes: NodeState[] }) {
  const line = megabytes(usePast(node).data);
  if (line.points.size === 0) return <AwayNode node={node} nodes={nodes} />;
  return (
    <div class="charts">
      <AwayNode node={node} nodes={nodes} />
      <Box>
        <Chart
          title="Memory in MiB, until it went away"
          lines={[{ ...line, now: line.points.get(Math.max(...line.points.keys())) ?? 0 }]}
        />
      </Box>
    </div>
  );
}

/** A node that runs. What takes memory is known of the one that has the queues. */
function OneNode({ node, nodes }: { node: Node; nodes: NodeState[] }) {
  const past = usePast(node);
  return (
    <>
      <Service node={node} nodes={nodes} />
      {node.cluster_part === 'non_voter' && <Grow node={node} />}
      <div class="charts">
        <Box title="Limits">
          <NodeMeters node={node} />
          <p class="muted forecast">{forecast(past.data ?? node, node)}</p>
        </Box>
        <Box>
          <Chart title="Memory in MiB" lines={[megabytes(past.data)]} />
        </Box>
      </div>
      <div class="columns">
        <div>
          {isLeading(node) ? (
            <Box title="What takes memory">
              <Part live={past}>{({ memory = {} }) => <Memory memory={memory} />}</Part>
            </Box>
          ) : (
            <Listeners node={node} />
          )}
          {node.cluster_part && <Links links={node.cluster_links ?? []} />}
        </div>
        <div>
          {isLeading(node) && <Listeners node={node} />}
          {/* No check is answered then. */}
          {!node.closed_by?.includes('stop_app') && <Certificates node={node} />}
          <Process node={node} />
        </div>
      </div>
    </>
  );
}

const perSecond = ({ rate }: Rate) => `${bytes(rate)}/s`;

/** A node that is there for others and missing here has a broken network between the two. */
const Links = ({ links }: { links: ClusterLink[] }) => (
  <Box title="Nodes that it hears">
    {links.length === 0 ? (
      <p class="muted">None.</p>
    ) : (
      <Facts
        rows={links.map(({ name, stats }) => [
          visible(name),
          `${perSecond(stats.send_bytes_details)} sent, ${perSecond(stats.recv_bytes_details)} received`,
        ])}
      />
    )}
  </Box>
);

const Process = ({ node }: { node: Node }) => (
  <Box title="Process">
    <Facts
      rows={[
        ['Processors', count(node.processors)],
        ['Data', <code key="data">{visible(node.db_dir)}</code>],
        ['Log', node.log_files.map(visible).join(', ')],
        [
          'Configuration',
          node.config_files.length
            ? node.config_files.map(visible).join(', ')
            : 'no file: defaults, flags and environment',
        ],
      ]}
    />
  </Box>
);

function megabytes(node: Node | undefined) {
  const line = lengthLine('In use', '--line-1', node?.mem_used_details, node?.mem_used);
  for (const [time, value] of line.points) {
    // Before the broker ran there was nothing to measure.
    if (value === 0) line.points.delete(time);
    else line.points.set(time, value / 1_048_576);
  }
  return { ...line, now: line.now / 1_048_576 };
}

/** When the disk is at its limit if it goes on as in the time that the charts show. */
function forecast(past: Node, node: Node): string {
  const samples = past.disk_free_details?.samples?.filter((sample) => sample.sample > 0) ?? [];
  const [newest, oldest] = [samples[0], samples.at(-1)];
  if (!newest || !oldest || newest === oldest) return 'How the disk fills is known after a few minutes.';
  const lost = ((oldest.sample - newest.sample) * 1000) / (newest.timestamp - oldest.timestamp);
  const time = `the last ${span(Math.min(range.value * 1000, newest.timestamp - oldest.timestamp))}`;
  if (lost < 1024) return `The disk did not fill in ${time}.`;
  const left = ((node.disk_free ?? 0) - node.disk_free_limit) / lost;
  return `The disk filled by ${bytes(lost)}/s in ${time}: at this pace it lasts ${left > 31_536_000 ? 'more than a year' : span(left * 1000)}.`;
}

const KINDS: Record<string, string> = {
  code: 'The program itself',
  binary: 'Messages',
  queue_procs: 'Queues',
  quorum_queue_procs: 'Quorum queues',
  connection_readers: 'Connections, reading',
  connection_writers: 'Connections, writing',
  connection_channels: 'Channels',
  connection_other: 'Connections, other',
  metadata_store: 'Definitions',
  mgmt_db: 'History of the charts',
  msg_index: 'Index of the log',
  other_proc: 'Other',
  allocated_unused: 'Free, not given back',
};

function Memory({ memory }: { memory: Memories }) {
  const kinds = Object.entries(memory).filter(
    (pair): pair is [string, number] => typeof pair[1] === 'number' && pair[1] > 0,
  );
  const most = Math.max(...kinds.map(([, size]) => size), 1);
  return (
    <ul class="bars">
      {kinds
        .sort((a, b) => b[1] - a[1])
        .map(([kind, size]) => (
          <li key={kind}>
            <span>{KINDS[kind] ?? kind.replaceAll('_', ' ')}</span>
            <span class="number">{bytes(size)}</span>
            <i aria-hidden="true" style={{ width: `${(size / most) * 100}%` }} />
          </li>
        ))}
    </ul>
  );
}

function Listeners({ node }: { node: Node }) {
  const overview = useLive<Overview>('overview?columns=listeners');
  return (
    <Box title="Listeners" flush>
      <Part live={overview}>
        {({ listeners }) => (
          <List
            caption="Listeners"
            rows={listeners
              .filter((listener) => listener.node === node.name)
              .sort((a, b) => a.protocol.localeCompare(b.protocol))}
            rowKey={(listener) => `${listener.ip_address}:${listener.port}`}
            columns={[
              { id: 'protocol', title: 'Protocol', cell: (listener) => listener.protocol },
              {
                id: 'address',
                title: 'Address',
                onPhone: true,
                cell: (listener) => <code>{`${listener.ip_address}:${listener.port}`}</code>,
              },
              {
                id: 'tls',
                title: '',
                width: 130,
                onPhone: true,
                cell: (listener) => (listener.tls ? 'encrypted' : <span class="muted">not encrypted</span>),
              },
            ]}
          />
        )}
      </Part>
    </Box>
  );
}

interface Certificate {
  name: string;
  expires: string;
}

/** The check lists those that end in a time; in a hundred years all do. */
function Certificates({ node }: { node: Node }) {
  const [found, setFound] = useState<Certificate[] | Error>();
  useEffect(() => {
    get(at`health/checks/certificate-expiration/100/years?node=${node.name}`).then(
      () => setFound([]),
      (error: ApiError) => setFound((error.body as { expired?: Certificate[] } | undefined)?.expired ?? error),
    );
  }, [node.name]);
  if (!found) return null;
  const daysOf = (certificate: Certificate) => Math.floor((Date.parse(certificate.expires) - Date.now()) / 86_400_000);
  return (
    <Box title="Certificates">
      {found instanceof Error && <p class="absent">{found.message}</p>}
      {Array.isArray(found) && found.length === 0 && (
        <p class="muted">
          None: clients connect without encryption. <code>tls.certificate_file</code> names one.
        </p>
      )}
      {Array.isArray(found) && (
        <ul class="certificates">
          {found.map((certificate) => {
            const days = daysOf(certificate);
            return (
              <li key={certificate.name}>
                <State
                  tone={days < 7 ? 'bad' : days < 30 ? 'warn' : 'good'}
                  title={moment(Date.parse(certificate.expires))}
                >
                  {days < 0 ? 'Ended' : `${count(days)} days left`}
                </State>{' '}
                <code>{visible(certificate.name)}</code>
              </li>
            );
          })}
        </ul>
      )}
    </Box>
  );
}
