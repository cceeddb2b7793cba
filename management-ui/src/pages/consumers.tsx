// Who reads a queue, how much each holds, and who is slow.

import { ACK_FIELDS, ACK_HISTORY, unansweredFor } from '../lib/acks';
import { type Applications, useApplications } from '../lib/applications';
import { count, plural, span, visible } from '../lib/format';
import { useLive } from '../lib/live';
import { useAway } from '../lib/nodes';
import { LAG_TOLD } from '../lib/queues';
import { link } from '../lib/router';
import type { Channel, Consumer, Page, Queue } from '../lib/types';
import { Empty, Name, State } from '../ui/parts';
import { type Column, List } from '../ui/table';

/** Where a reader of a stream stands. */
const POSITION: Column<Consumer>[] = [
  { id: 'offset', title: 'Next offset', width: 120, isNumber: true, cell: (reader) => count(reader.next_offset) },
  { id: 'lag', title: 'Behind', width: 110, isNumber: true, onPhone: true, cell: (reader) => count(reader.offset_lag) },
];

export function ConsumerList({ consumers, queue }: { consumers: Consumer[]; queue: Queue }) {
  // Those that hold the most: of the others there is nothing to say.
  const order = 'page=1&page_size=500&sort=messages_unacknowledged&sort_reverse=true';
  const path = `channels?${order}&${ACK_HISTORY}&columns=name,messages_unacknowledged,${ACK_FIELDS}`;
  const channels = useLive<Page<Channel>>(consumers.length ? path : null).data?.items ?? [];
  const applications = useApplications(consumers.length > 0);
  const byName = new Map(channels.map((channel) => [channel.name, channel]));
  return (
    <List
      caption="Consumers"
      rows={consumers}
      rowKey={(consumer) => `${consumer.channel_details.name} ${consumer.consumer_tag}`}
      columns={[
        {
          id: 'name',
          title: 'Consumer',
          cell: (consumer) => <ConsumerName consumer={consumer} applications={applications} />,
        },
        { id: 'user', title: 'User', width: 120, cell: (consumer) => <Name text={consumer.channel_details.user} /> },
        {
          id: 'from',
          title: 'From',
          width: 180,
          cell: (consumer) => `${consumer.channel_details.peer_host}:${consumer.channel_details.peer_port}`,
        },
        ...(queue.type === 'stream' ? POSITION : []),
        {
          id: 'held',
          title: 'Unacknowledged',
          width: 170,
          onPhone: true,
          cell: (consumer) => <Held consumer={consumer} />,
        },
        {
          id: 'state',
          title: 'State',
          width: 180,
          onPhone: true,
          cell: (consumer) => <ConsumerState consumer={consumer} channel={byName.get(consumer.channel_details.name)} />,
        },
      ]}
      empty={
        <Empty title="Nobody consumes">
          <p>
            {queue.messages ? `${plural(queue.messages, 'message')} wait for a consumer. ` : ''}A client attaches with{' '}
            <code>basic.consume</code>, for instance in Python:
          </p>
          <code>channel.basic_consume({JSON.stringify(queue.name)}, on_message)</code>
        </Empty>
      }
    />
  );
}

/** The application, which people know, and the tag, which tells its consumers apart. */
export function ConsumerName({ consumer, applications }: { consumer: Consumer; applications: Applications }) {
  const connection = consumer.channel_details.connection_name;
  const href = `${link('clients')}?open=${encodeURIComponent(connection)}`;
  const application = applications.get(connection);
  if (!application) return <Name text={consumer.consumer_tag} href={href} />;
  return (
    <span class="name">
      <Name text={application} href={href} /> <span class="muted">{visible(consumer.consumer_tag)}</span>
    </span>
  );
}

/** Unacknowledged messages against the prefetch limit. */
export function Held({ consumer }: { consumer: Consumer }) {
  if (!consumer.ack_required) return <span class="muted">acknowledged automatically</span>;
  const unacked = consumer.messages_unacknowledged;
  const limit = consumer.prefetch_count;
  if (limit === 0) return <>{unacked.toLocaleString()}, without limit</>;
  return (
    <span class="held">
      <progress value={Math.min(unacked, limit)} max={limit} aria-label="Unacknowledged, of the prefetch limit" />
      {unacked.toLocaleString()} of {limit.toLocaleString()}
    </span>
  );
}

/** How a consumer does, in the same words wherever it is shown. */
export function ConsumerState({ consumer, channel }: { consumer: Consumer; channel: Channel | undefined }) {
  const { node } = consumer.channel_details;
  if (useAway().includes(node))
    return (
      <State tone="bad" title={`It is connected to ${node}.`}>
        Its node is away
      </State>
    );
  if (consumer.activity_status === 'waiting') return <State tone="calm">Waiting its turn</State>;
  const unacked = consumer.messages_unacknowledged;
  const time = unansweredFor(unacked, channel?.message_stats);
  if (time !== undefined)
    return (
      <State tone="warn" title={`It has acknowledged nothing for ${span(time)}.`}>
        Not acknowledging
      </State>
    );
  const share = consumer.prefetch_count ? unacked / consumer.prefetch_count : 0;
  if (share >= 1) return <State tone="warn">At its prefetch limit</State>;
  if (unacked > 0 && !channel?.message_stats?.ack_details?.rate) return <State tone="calm">Unacknowledged</State>;
  if ((consumer.offset_lag ?? 0) > LAG_TOLD) return <State tone="calm">Behind</State>;
  return <State tone="good">Keeping up</State>;
}
