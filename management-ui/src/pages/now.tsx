// The first page: whether all is well, what needs attention, how much goes through, and how far the node is from its limits.

import { useState } from 'preact/hooks';
import { useAllOfKind, useAttention } from '../lib/attention';
import { isKnown, isLeading } from '../lib/cluster';
import { bytes, count, plural, rate, span } from '../lib/format';
import { backlogLines, historyQuery, rateLines } from '../lib/history';
import { type Live, useLive } from '../lib/live';
import { VERDICT_FIELDS, VERDICT_HISTORY, verdict } from '../lib/queues';
import { exchangeLink, lettersLink, link, nodeLink, queueLink } from '../lib/router';
import { may } from '../lib/session';
import type { Attention, AttentionItem, Node, NodeState, Overview, Page, Queue } from '../lib/types';
import { Chart } from '../ui/chart';
import { Ago, Box, Meter, Part, QueueName, RangeChoice, State, type Tone } from '../ui/parts';
import { List } from '../ui/table';
import { NodeList } from './cluster';
import { NoVhost, useSeesNothing } from './unseen';

export function NowPage() {
  const attention = useAttention();
  const overview = useLive<Overview>(`overview?${historyQuery()}`);
  const nodes = useLive<NodeState[]>(may.monitor.value ? 'nodes' : null);
  const seesNothing = useSeesNothing();
  if (seesNothing)
    return (
      <>
        <NoVhost />
        {attention.data && attention.data.items.length > 0 && <AttentionList live={attention} />}
        {may.monitor.value && <Nodes live={nodes} />}
      </>
    );
  return (
    <>
      <header class="page-head">
        <div>
          <h1>{headline(attention)}</h1>
          <p class="muted">{overview.data ? summary(overview.data, nodes.data) : ' '}</p>
        </div>
        <RangeChoice />
      </header>
      <AttentionList live={attention} />
      <Part live={overview}>
        {(data) => (
          <div class="charts">
            <Box>
              <Chart title="Messages a second" lines={rateLines(data.message_stats)} />
            </Box>
            <Box>
              <Chart title="Messages in queues" lines={backlogLines(data.queue_totals)} />
            </Box>
          </div>
        )}
      </Part>
      <div class="columns">
        <LongestQueues />
        {may.monitor.value && <Nodes live={nodes} />}
      </div>
    </>
  );
}

function headline({ data, error }: Live<Attention>): string {
  if (error) return 'It is not known how the broker is';
  if (!data) return 'Checking the broker…';
  const urgent = data.critical + data.warning;
  if (urgent === 0) return 'All is well';
  if (data.critical)
    return `${plural(data.critical, 'critical problem')}${data.warning ? ` and ${plural(data.warning, 'warning')}` : ''}`;
  return `${plural(urgent, 'thing')} need${urgent === 1 ? 's' : ''} attention`;
}

function summary(overview: Overview, nodes: NodeState[] = []): string {
  const totals = overview.object_totals;
  const [first] = nodes;
  const up = first && isKnown(first) ? `Up for ${span(first.uptime)}` : overview.cluster_name;
  return [
    nodes.length > 1 ? plural(nodes.length, 'node') : up,
    plural(totals.connections, 'connection'),
    plural(totals.queues, 'queue'),
    plural(totals.consumers, 'consumer'),
    `Warren ${overview.product_version}`,
  ].join(' · ');
}

/** How grave something is, in the same colour and word on all pages. */
export const TONES: Record<AttentionItem['severity'], [Tone, string]> = {
  critical: ['bad', 'Critical'],
  warning: ['warn', 'Warning'],
  notice: ['calm', 'Notice'],
};

function AttentionList({ live }: { live: Live<Attention> }) {
  return (
    <Box title="Needs attention" flush>
      <Part live={live}>
        {(attention) =>
          attention.items.length === 0 ? (
            <p class="all-well">
              Nothing right now. The broker keeps checking for queues that nobody consumes, messages that are lost,
              disks that fill up, and more.
            </p>
          ) : (
            <ul class="attention">
              {[...new Set(attention.items.map((item) => item.kind))].map((kind) => (
                <OfKind key={kind} kind={kind} attention={attention} />
              ))}
            </ul>
          )
        }
      </Part>
    </Box>
  );
}

/** A few that have the same trouble, and the others when they are asked for. */
function OfKind({ kind, attention }: { kind: string; attention: Attention }) {
  const [isOpen, setOpen] = useState(false);
  const few = attention.items.filter((item) => item.kind === kind);
  const more = (attention.kinds[kind] ?? few.length) - few.length;
  if (isOpen && more > 0) return <AllOfKind kind={kind} few={few} onClose={() => setOpen(false)} />;
  return (
    <>
      {few.map((item) => (
        <Item key={`${item.target.vhost} ${item.target.name}`} item={item} />
      ))}
      {more > 0 && (
        <li class="more-of-kind">
          <button type="button" class="as-link" aria-expanded="false" onClick={() => setOpen(true)}>
            {more.toLocaleString()} more with the same trouble
          </button>
        </li>
      )}
    </>
  );
}

function AllOfKind({ kind, few, onClose }: { kind: string; few: AttentionItem[]; onClose: () => void }) {
  const { data } = useAllOfKind(kind);
  const items = data?.items ?? few;
  const unseen = (data?.kinds[kind] ?? items.length) - items.length;
  return (
    <>
      {items.map((item) => (
        <Item key={`${item.target.vhost} ${item.target.name}`} item={item} />
      ))}
      <li class="more-of-kind">
        <button type="button" class="as-link" aria-expanded="true" onClick={onClose}>
          Show fewer
        </button>
        {unseen > 0 && <span class="muted"> and {unseen.toLocaleString()} that are not shown here</span>}
      </li>
    </>
  );
}

const Item = ({ item }: { item: AttentionItem }) => (
  <li>
    <State tone={TONES[item.severity][0]}>{TONES[item.severity][1]}</State>
    <div>
      <strong>{item.title}</strong>
      <p>
        {item.why} <span class="muted">{item.action}</span>
      </p>
    </div>
    <span class="muted since">
      for <Ago time={item.since} />
    </span>
    <a class="button" href={placeOf(item)}>
      {item.kind.startsWith('dead_letters') ? 'See why' : (PLACES[item.target.kind] ?? 'Open node')}
    </a>
  </li>
);

const PLACES: Record<string, string> = {
  queue: 'Open queue',
  exchange: 'Open exchange',
  connection: 'Open client',
  channel: 'Open client',
  user: 'Open access',
};

function placeOf({ target, kind }: AttentionItem): string {
  const vhost = target.vhost ?? '/';
  if (target.kind === 'queue')
    return kind.startsWith('dead_letters') ? lettersLink({ vhost, name: target.name }) : queueLink(vhost, target.name);
  if (target.kind === 'exchange') return exchangeLink(vhost, target.name);
  if (target.kind === 'connection' || target.kind === 'channel') {
    return `${link('clients')}?open=${encodeURIComponent(target.name.replace(/ \(\d+\)$/, ''))}`;
  }
  if (target.kind === 'node') return nodeLink(target.name);
  return target.kind === 'user' ? link('access') : link('node');
}

function LongestQueues() {
  const queues = useLive<Page<Queue>>(
    `queues?page=1&page_size=6&sort=messages_ready&sort_reverse=true&${VERDICT_HISTORY}&columns=${VERDICT_FIELDS}`,
  );
  return (
    <Box
      title="Longest queues"
      actions={<a href={`${link('queues')}?sort=messages_ready&order=down`}>All queues</a>}
      flush
    >
      <Part live={queues}>
        {({ items }) => (
          <List
            caption="The queues with the most messages"
            opens
            rows={items}
            rowKey={(queue) => `${queue.vhost} ${queue.name}`}
            columns={[
              { id: 'name', title: 'Queue', cell: (queue) => <QueueName vhost={queue.vhost} name={queue.name} /> },
              {
                id: 'ready',
                title: 'Ready',
                width: 90,
                isNumber: true,
                onPhone: true,
                cell: (queue) => count(queue.messages_ready),
              },
              {
                id: 'change',
                title: 'Change/s',
                width: 90,
                isNumber: true,
                cell: (queue) => signed(queue.messages_ready_details?.rate ?? 0),
              },
              { id: 'state', title: 'State', width: 150, onPhone: true, cell: (queue) => <QueueState queue={queue} /> },
            ]}
            empty={
              <p class="all-well">
                No queues yet. A client makes them as it needs them; or{' '}
                <a href={`${link('queues')}?new=yes`}>declare one here</a>.
              </p>
            }
          />
        )}
      </Part>
    </Box>
  );
}

export const signed = (value: number): string => (value > 0 ? `+${rate(value)}` : rate(value));

export function QueueState({ queue }: { queue: Queue }) {
  const { tone, word, sentence } = verdict(queue);
  return (
    <State tone={tone} title={sentence}>
      {word}
    </State>
  );
}

function Nodes({ live }: { live: Live<NodeState[]> }) {
  const isCluster = (live.data?.length ?? 0) > 1;
  return (
    <Box title={isCluster ? 'Nodes' : 'Node'} actions={<a href={link('node')}>More</a>} flush={isCluster}>
      <Part live={live}>
        {(nodes) =>
          isCluster ? (
            <NodeList nodes={nodes} />
          ) : (
            nodes.filter(isKnown).map((node) => <NodeMeters key={node.name} node={node} />)
          )
        }
      </Part>
    </Box>
  );
}

export function NodeMeters({ node }: { node: Node }) {
  const free = node.disk_free ?? 0;
  const least = isLeading(node) ? 'publishers stop at' : 'too little below';
  return (
    <div class="meters">
      <Meter
        label="Memory"
        value={node.mem_used ?? 0}
        limit={node.mem_limit}
        text={`${bytes(node.mem_used)} of ${bytes(node.mem_limit)}`}
        isLow={node.mem_alarm}
      />
      <Meter
        label="Disk"
        // Full when what is free comes to the limit.
        value={node.disk_free_limit}
        limit={Math.max(free, 1)}
        text={`${bytes(free)} free; ${least} ${bytes(node.disk_free_limit)}`}
        isLow={node.disk_free_alarm}
      />
      <Meter
        label="Open files"
        value={node.fd_used ?? 0}
        limit={node.fd_total}
        text={`${count(node.fd_used)} of ${count(node.fd_total)}`}
      />
      <Meter
        label="Sockets"
        value={node.sockets_used ?? 0}
        limit={node.sockets_total}
        text={`${count(node.sockets_used)} of ${count(node.sockets_total)}`}
      />
    </div>
  );
}
