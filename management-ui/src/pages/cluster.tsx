// The nodes of a cluster in lists, and one that is away.

import { type Action, at, get } from '../lib/api';
import { canLead, closingOf, clusterVerdict, isCatchingUp, isKnown, partWord, takesClients } from '../lib/cluster';
import { bytes, count, plural, span } from '../lib/format';
import { useLive } from '../lib/live';
import { nodeLink, place, setQuery } from '../lib/router';
import { may } from '../lib/session';
import type { Node, NodeState, Overview } from '../lib/types';
import { ActionForm, ask, Guarded, tell, tellFailure } from '../ui/actions';
import { Box, Name, Segments, State } from '../ui/parts';
import { type Column, List } from '../ui/table';

/** Seconds in which a node that was chosen leads, if it ever does. */
const TAKING_OVER = 10;

export function NodeStatus({ node }: { node: NodeState }) {
  if (node.has_other_data) return <State tone="bad">Other data</State>;
  if (!node.running) return <State tone="bad">Away</State>;
  if (isKnown(node)) {
    if (node.disk_free_alarm) return <State tone="bad">Short of disk</State>;
    if (node.mem_alarm) return <State tone="bad">Short of memory</State>;
  }
  const closing = closingOf(node);
  if (closing) return <State tone="warn">{closing.word}</State>;
  if (isCatchingUp(node)) return <State tone="warn">Catching up</State>;
  return <State tone="good">Running</State>;
}

/** A node that is away may never have told how far it was: then 0 says nothing. While none leads, nobody knows. */
function lack(node: NodeState, nodes: NodeState[]): string {
  const behind = node.entries_behind ?? 0;
  if (behind === 0) return node.running && node.entries_behind !== null ? '0' : '–';
  // The number of entries does not fall before it has all messages.
  const all = nodes.find((other) => other.cluster_part === 'leader')?.log_live_bytes ?? 0;
  const missing = all - (node.log_live_bytes ?? all);
  return isCatchingUp(node) && missing >= 1 << 20 ? `≈ ${bytes(missing)}` : plural(behind, 'entry', 'entries');
}

/** All nodes with their state, and `more` than that where there is room. */
export function NodeList({ nodes, current, more = false }: { nodes: NodeState[]; current?: string; more?: boolean }) {
  const columns: (Column<NodeState> | false)[] = [
    {
      id: 'name',
      title: 'Node',
      cell: (node) => <Name text={node.name} href={nodeLink(node.name)} isCurrent={node.name === current} />,
    },
    { id: 'part', title: 'Part', width: 132, onPhone: true, cell: (node) => partWord(node, nodes) },
    { id: 'state', title: 'State', width: 142, onPhone: true, cell: (node) => <NodeStatus node={node} /> },
    more && {
      id: 'behind',
      title: 'Behind',
      width: 108,
      isNumber: true,
      onPhone: true,
      cell: (node) => lack(node, nodes),
    },
    more && {
      id: 'uptime',
      title: 'Up for',
      width: 92,
      isNumber: true,
      isRoomy: true,
      cell: (node) => (isKnown(node) ? span(node.uptime) : '–'),
    },
    {
      id: 'memory',
      title: 'Memory',
      width: 80,
      isNumber: true,
      cell: (node) => bytes(isKnown(node) ? node.mem_used : undefined),
    },
    more && {
      id: 'disk',
      title: 'Disk free',
      width: 80,
      isNumber: true,
      isRoomy: true,
      cell: (node) => bytes(isKnown(node) ? node.disk_free : undefined),
    },
    more && {
      id: 'address',
      title: 'Address',
      width: 160,
      isRoomy: true,
      cell: (node) => <Name text={node.cluster_address ?? ''} mono />,
    },
  ];
  return (
    <List
      caption="The nodes of the cluster"
      opens
      rows={[...nodes].sort((a, b) => a.name.localeCompare(b.name))}
      rowKey={(node) => node.name}
      columns={columns.filter((column) => !!column)}
    />
  );
}

/** The state of the cluster in a line. */
export function ClusterSentence({ nodes }: { nodes: NodeState[] }) {
  const { tone, word, sentence } = clusterVerdict(nodes);
  return (
    <p class="sentence">
      <State tone={tone}>{word}</State> {sentence}
    </p>
  );
}

/** Whether the lead moves by itself to where the clients are; the node that leads decides that. */
export function Balancing({ nodes }: { nodes: NodeState[] }) {
  const after = nodes.find((node) => node.cluster_part === 'leader')?.balance_after;
  if (after === undefined) return null;
  return (
    <p class="muted">
      {after === null
        ? 'Balancing is off: the lead does not follow the traffic. That takes cluster.balance_after, and cluster.replicate_transient = "all".'
        : `Balancing is on: the lead goes to a node whose clients have had twice the traffic for ${span(after)}.`}
    </p>
  );
}

export function AwayNode({ node, nodes }: { node: NodeState; nodes: NodeState[] }) {
  if (node.has_other_data) {
    return (
      <Box title="What to do">
        <p>
          Find out whose data is wanted; the log says how they differ. Keep a copy of the other side's data directory,
          then start that side with an empty one.
        </p>
      </Box>
    );
  }
  const behind = node.entries_behind ?? 0;
  return (
    <Box title="What to do">
      <div class="stack">
        <p>
          Start it again: it gets what it lacks
          {behind > 0 && ` (${plural(behind, 'entry', 'entries')} of the log)`}, while the others work on.
        </p>
        <p>
          If its disk is lost, start it with an empty data directory. If it is gone for good, take it out of the
          cluster, so that the others no longer count on it.
        </p>
        <Guarded allowed={may.administrate.value} needs="administrator">
          <button type="button" class="start" onClick={() => takeOut(node, nodes)}>
            Take it out of the cluster…
          </button>
        </Guarded>
      </div>
    </Box>
  );
}

/** Whether a node takes clients, and how that is changed. */
export function Service({ node, nodes }: { node: Node; nodes: NodeState[] }) {
  const isAllowed = may.administrate.value;
  const { name } = node;
  const closing = closingOf(node);
  if (closing)
    return (
      <ActionForm
        action={{
          what: `Taking ${name} back into service`,
          method: 'DELETE',
          path: `${closing.path}${at`?node=${name}`}`,
          cli: [[closing.cli]],
        }}
        verb="Take it back into service"
        done={`Took ${name} back into service`}
        disabled={!isAllowed}
      >
        <p>{closing.sentence}</p>
      </ActionForm>
    );
  return (
    <Guarded allowed={isAllowed} needs="administrator">
      <div class="row">
        <button type="button" onClick={() => drain(node, nodes)}>
          Take it out of service…
        </button>
        {canLead(node) && (
          <button type="button" onClick={() => lead(node)}>
            Have it lead…
          </button>
        )}
      </div>
    </Guarded>
  );
}

/** The way back for a node that was told not to vote. */
export function Grow({ node: { name } }: { node: Node }) {
  return (
    <ActionForm
      action={{
        what: `Letting ${name} vote`,
        method: 'POST',
        path: at`queues/quorum/replicas/on/${name}/grow`,
        body: { strategy: 'all', vhost_pattern: '.*', queue_pattern: '.*' },
        cli: [['grow', name, 'all']],
      }}
      verb="Let it vote"
      done={`${name} may vote again`}
      disabled={!may.administrate.value}
    >
      <p>It can count for majorities again, unless that would make the number of voters even.</p>
    </ActionForm>
  );
}

/** What the node that leads has in its memory alone. */
const LEADERS_OWN = [
  'what recent-history exchanges remember',
  'messages in durable classic queues that are neither persistent nor kept by cluster.replicate_transient',
];

function drain(node: Node, nodes: NodeState[]): void {
  const { name } = node;
  const isLast = !nodes.some((other) => other.name !== name && takesClients(other));
  ask({
    title: `Take ${name} out of service?`,
    preface: 'That ends:',
    effects: [
      'the connections of all clients that are connected to it; those of other nodes stay',
      ...(node.cluster_part === 'leader' ? LEADERS_OWN : []),
    ],
    note: 'It takes no clients until it is taken back into service, or started again.',
    warning: isLast ? 'No other node takes clients: nobody can connect then.' : undefined,
    actions: [
      {
        what: `Taking ${name} out of service`,
        method: 'POST',
        path: at`warren/maintenance?node=${name}`,
        cli: [['drain']],
      },
    ],
    verb: 'Take it out of service',
    done: `Took ${name} out of service`,
  });
}

function lead({ name }: Node): void {
  ask({
    title: `Have ${name} lead?`,
    preface: 'Lost with that:',
    effects: LEADERS_OWN,
    note: 'It takes over all queues and streams, within a moment. Clients keep their connections.',
    actions: [{ what: `Having ${name} lead`, method: 'POST', path: at`nodes/${name}/lead` }],
    verb: 'Have it lead',
    done: `Asked ${name} to lead`,
    after: () => tellWhetherItLeads(name),
  });
}

/** The broker answers before it gives way. */
async function tellWhetherItLeads(name: string): Promise<void> {
  for (let seconds = 0; seconds < TAKING_OVER; seconds += 1) {
    await new Promise((resolve) => setTimeout(resolve, 1_000));
    // Requests end with the broker that has led.
    const node = await get<NodeState>(at`nodes/${name}?columns=cluster_part`).catch(() => undefined);
    if (node?.cluster_part === 'leader') return tell(`${name} leads now`);
  }
  tellFailure(`${name} has not taken over: the log of the node that leads says more`);
}

/** The node that a page is about, and the choice of another one. Unless one is chosen it is the node whose page this is. */
export function useChosenNode() {
  const nodes = useLive<NodeState[]>(may.monitor.value ? 'nodes?columns=name' : null).data ?? [];
  const asked = useLive<Overview>('overview?columns=node').data?.node;
  const { node } = place.value.query;
  const names = nodes.map(({ name }) => name).sort();
  const choice = names.length > 1 && asked && (
    <Segments
      label="Node"
      value={node ?? asked}
      options={names.map((name) => [name, name] as const)}
      onChange={(name) => setQuery({ node: name })}
    />
  );
  return { node, choice };
}

function takeOut({ name }: NodeState, nodes: NodeState[]): void {
  const removing: Action = {
    what: `Taking ${name} out of the cluster`,
    method: 'DELETE',
    path: at`nodes/${name}`,
    cli: [['forget_cluster_node', name]],
  };
  const rest = nodes.filter((node) => node.name !== name);
  ask({
    title: `Take ${name} out of the cluster?`,
    effects: [`${name}, which can only come back with an empty data directory`],
    note: rest.length > 1 ? `${count(rest.length)} nodes are left then. ${clusterVerdict(rest).sentence}` : undefined,
    actions: [removing],
    verb: 'Take it out',
    done: `Took ${name} out of the cluster`,
    after: () => setQuery({ open: undefined }),
  });
}
