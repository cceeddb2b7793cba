// What a node can show while none leads: who is there, and what its own disk has.

import { count } from '../lib/format';
import { useLive } from '../lib/live';
import { may } from '../lib/session';
import type { NodeState, Overview, Queue } from '../lib/types';
import { Box, Empty, Name, Part } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { NodeList } from './cluster';

const COLUMNS: Column<Queue>[] = [
  { id: 'name', title: 'Queue', sort: 'name', cell: (queue) => <Name text={queue.name} /> },
  { id: 'vhost', title: 'Virtual host', width: 180, sort: 'vhost', cell: (queue) => <Name text={queue.vhost} /> },
  { id: 'type', title: 'Type', width: 100, sort: 'type', onPhone: true, cell: (queue) => queue.type },
  {
    id: 'messages',
    title: 'Messages',
    width: 120,
    sort: 'messages',
    isNumber: true,
    onPhone: true,
    // The API leaves a 0 out, which tools would take for an empty queue; here it says whose disk is meant.
    cell: (queue) => count(queue.messages ?? (queue.type === 'stream' ? undefined : 0)),
  },
];

const WhenAlone = () => (
  <div class="stack">
    <p>
      Start the nodes that are away, or mend the network between them. As soon as most are there, one of them leads and
      clients go on. Nothing that was confirmed is lost by waiting. If this node is only cut off, the others are at
      work: see their pages.
    </p>
    <p>
      Only if the others are lost for good: run <code>warren ctl force_boot</code> on the machine of the node that has
      most of the log, and start that node again. It goes on alone with what it has.
    </p>
  </div>
);

const WhenTakenOut = () => (
  <p>
    See the pages of the other nodes: they may well be at work. If this node was taken out and is to come back, start it
    with an empty data directory. Otherwise stop it, and take its address out of the settings of clients.
  </p>
);

export function LeaderlessPage({ why }: { why: string }) {
  const nodes = useLive<NodeState[]>(may.monitor.value ? 'nodes' : null);
  const node = useLive<Overview>('overview?columns=node').data?.node;
  // One that has no data yet knows no members at all.
  const outside = (nodes.data ?? []).filter(({ cluster_part }) => cluster_part === 'outside');
  const isTakenOut = outside.some(({ name }) => name === node) && outside.length < (nodes.data?.length ?? 0);
  return (
    <>
      <header class="page-head">
        <div>
          <h1>{isTakenOut ? 'This node does not belong to the cluster' : 'No node leads'}</h1>
          <p class="muted">{`${node ?? 'This node'} says: ${why}.`}</p>
        </div>
      </header>
      <div class="stack">
        <Box title="What to do">{isTakenOut ? <WhenTakenOut /> : <WhenAlone />}</Box>
        {may.monitor.value && (
          <Box title="Nodes" note="as this one sees them" flush>
            <Part live={nodes}>{(nodes) => <NodeList nodes={nodes} current={node} more />}</Part>
          </Box>
        )}
        <Box title="On the disk of this node" note="others may have more" flush>
          <Table
            name="leaderless"
            caption="Queues on the disk of this node"
            noun="queue"
            path="queues?columns=name,vhost,type,messages"
            rowKey={(queue) => `${queue.vhost}/${queue.name}`}
            columns={COLUMNS}
            empty={() => <Empty title="There are no queues" />}
          />
        </Box>
      </div>
    </>
  );
}
