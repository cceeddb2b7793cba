// Who is connected: applications, their connections, and in each its channels and consumers; the slow ones first if wanted.

import { useMemo } from 'preact/hooks';
import { ACK_FIELDS, ACK_HISTORY, unansweredFor } from '../lib/acks';
import { type Action, at } from '../lib/api';
import { type Applications, applicationOf, applicationsOf } from '../lib/applications';
import { bytes, count, plural, rate, visible } from '../lib/format';
import { groupBy } from '../lib/group';
import { useAmqpPort } from '../lib/listeners';
import { both, useLive } from '../lib/live';
import { useAway, useIsCluster } from '../lib/nodes';
import { vhost } from '../lib/prefs';
import { link, place, setQuery } from '../lib/router';
import { may } from '../lib/session';
import type { Channel, Connection, Consumer, Page } from '../lib/types';
import { ask } from '../ui/actions';
import { Ago, Box, Empty, Facts, inline, Name, Part, QueueName, Segments, State, Tabs } from '../ui/parts';
import { List } from '../ui/table';
import { ConsumerName, ConsumerState, Held } from './consumers';

/** Connections that the page groups; beyond that, the filter helps. */
const SHOWN_MAX = 500;

const CONNECTION_FIELDS =
  'name,node,user,vhost,state,protocol,ssl,peer_host,peer_port,connected_at,channels,timeout,user_provided_name,recv_oct_details.rate,send_oct_details.rate,client_properties';
const CHANNEL_FIELDS = `name,number,user,vhost,state,confirm,transactional,consumer_count,messages_unacknowledged,messages_unconfirmed,connection_details.name,message_stats.publish_details.rate,message_stats.deliver_get_details.rate,${ACK_FIELDS}`;

export function ClientsPage() {
  const view = place.value.query.view ?? 'applications';
  const scope = vhost.value;
  const connections = useLive<Page<Connection>>(
    `${scope ? at`vhosts/${scope}/connections` : 'connections'}?page=1&page_size=${SHOWN_MAX}&columns=${CONNECTION_FIELDS}`,
  );
  const channels = useLive<Page<Channel>>(
    `${scope ? at`vhosts/${scope}/channels` : 'channels'}?page=1&page_size=${SHOWN_MAX}&sort=messages_unacknowledged&sort_reverse=true&${ACK_HISTORY}&columns=${CHANNEL_FIELDS}`,
  );
  const consumers = useLive<Consumer[]>(scope ? at`consumers/${scope}` : 'consumers');
  const address = (id: string) => `${link('clients')}?view=${id}`;
  return (
    <>
      <header class="page-head">
        <div>
          <h1>Clients</h1>
          {!may.monitor.value && <p class="muted">You see your own connections; the tag monitoring shows all.</p>}
        </div>
      </header>
      <Tabs
        current={view}
        address={address}
        tabs={[
          ['applications', 'Applications', connections.data?.filtered_count],
          ['slow', 'Slow consumers'],
        ]}
      />
      <Box key={view} class="tab">
        {view === 'slow' ? (
          <Part live={both(connections, both(channels, consumers))}>
            {([page, [channels, consumers]]) => (
              <Slow applications={applicationsOf(page.items)} consumers={consumers} channels={channels.items} />
            )}
          </Part>
        ) : (
          <Part live={both(connections, both(channels, consumers))}>
            {([page, [channels, consumers]]) => (
              <ByApplication page={page} channels={channels.items} consumers={consumers} />
            )}
          </Part>
        )}
      </Box>
    </>
  );
}

type Grouping = 'application' | 'user' | 'host' | 'node';
const GROUPS: Record<Grouping, (connection: Connection) => string> = {
  application: applicationOf,
  user: (connection) => connection.user,
  host: (connection) => connection.peer_host,
  node: (connection) => connection.node,
};

function ByApplication({
  page,
  channels,
  consumers,
}: {
  page: Page<Connection>;
  channels: Channel[];
  consumers: Consumer[];
}) {
  const port = useAmqpPort();
  const isCluster = useIsCluster();
  const { by = 'application', find = '', open = '' } = place.value.query;
  const grouping = by in GROUPS ? (by as Grouping) : 'application';
  const groups = useMemo(() => {
    const wanted = find.toLowerCase();
    const found = page.items.filter((connection) =>
      [applicationOf(connection), connection.name, connection.user].some((text) => text.toLowerCase().includes(wanted)),
    );
    return groupBy(found, GROUPS[grouping]);
  }, [page, find, grouping]);
  if (page.total_count === 0 && port === undefined) {
    return (
      <Empty title="No client is connected">
        <p>No port is open for AMQP without encryption: see the state of the node, and its listeners.</p>
      </Empty>
    );
  }
  if (page.total_count === 0) {
    return (
      <Empty title="No client is connected">
        <p>
          The broker takes AMQP 0-9-1 from any client of RabbitMQ, at port {port}. Try it with{' '}
          <code>
            warren perf --uri amqp://guest:guest@{location.hostname}:{port}/
          </code>
          .
        </p>
      </Empty>
    );
  }
  return (
    <>
      <div class="table-tools">
        <div class="filter">
          <input
            type="search"
            aria-label="Filter clients"
            placeholder="Filter by application, address or user"
            value={find}
            onInput={(event) => setQuery({ find: event.currentTarget.value })}
          />
        </div>
        <Segments
          label="Group by"
          value={grouping}
          options={[
            ['application', 'Application'],
            ['user', 'User'],
            ['host', 'Host'],
            ...(isCluster ? [['node', 'Node'] as const] : []),
          ]}
          onChange={(by) => setQuery({ by })}
        />
      </div>
      {page.filtered_count > page.items.length && (
        <p class="muted">
          The first {count(page.items.length)} of {count(page.filtered_count)} connections.
        </p>
      )}
      <ul class="tree">
        {[...groups].slice(0, 200).map(([name, connections]) => (
          <Group
            key={name}
            name={name}
            connections={connections}
            channels={channels}
            consumers={consumers}
            open={open}
          />
        ))}
      </ul>
      {groups.size === 0 && <Empty title={`No client has “${find}” in its name, address or user`} />}
    </>
  );
}

interface Inside {
  channels: Channel[];
  consumers: Consumer[];
}

const ratesOf = (channels: Channel[]) => ({
  publish: channels.reduce((sum, channel) => sum + (channel.message_stats?.publish_details?.rate ?? 0), 0),
  deliver: channels.reduce((sum, channel) => sum + (channel.message_stats?.deliver_get_details?.rate ?? 0), 0),
});

function Group({
  name,
  connections,
  open,
  ...inside
}: { name: string; connections: Connection[]; open: string } & Inside) {
  const names = new Set(connections.map((connection) => connection.name));
  const channels = inside.channels.filter((channel) => names.has(channel.connection_details.name));
  const rates = ratesOf(channels);
  const isBlocked = connections.some((connection) => connection.state === 'blocked' || connection.state === 'blocking');
  const isStuck = channels.some(
    (channel) => unansweredFor(channel.messages_unacknowledged, channel.message_stats) !== undefined,
  );
  const isOpen = connections.some((connection) => connection.name === open);
  const away = useAway();
  const cutOff = connections.filter((connection) => away.includes(connection.node)).length;
  return (
    <li>
      <details open={isOpen || undefined}>
        <summary>
          <Name text={name} />
          <span class="muted">{plural(connections.length, 'connection')}</span>
          <span class="number">{rate(rates.publish)}/s published</span>
          <span class="number">{rate(rates.deliver)}/s delivered</span>
          {cutOff > 0 ? (
            <State tone="bad">
              {cutOff < connections.length ? `${count(cutOff)} on a node that is away` : 'Its node is away'}
            </State>
          ) : isBlocked ? (
            <State tone="bad">Blocked</State>
          ) : isStuck ? (
            <State tone="warn">Not acknowledging</State>
          ) : (
            <State tone="good">Running</State>
          )}
        </summary>
        <ul>
          {connections.slice(0, 100).map((connection) => (
            <OneConnection
              key={connection.name}
              connection={connection}
              group={name}
              isOpen={connection.name === open || connections.length === 1}
              {...inside}
            />
          ))}
        </ul>
        {connections.length > 100 && <p class="muted">and {count(connections.length - 100)} more</p>}
        {connections.length > 1 && (
          <button type="button" onClick={() => close(connections)}>
            Close all {count(connections.length)}…
          </button>
        )}
      </details>
    </li>
  );
}

const closing = (connection: Connection): Action => ({
  what: `Closing ${connection.name}`,
  method: 'DELETE',
  path: at`connections/${connection.name}`,
  headers: { 'x-reason': 'Closed from the management page' },
  cli: [['close_connection', connection.name, 'Closed from the management page']],
});

function close(connections: Connection[]): void {
  const many = plural(connections.length, 'connection');
  ask({
    title: `Close ${many}?`,
    effects: connections.map(
      (connection) =>
        `${applicationOf(connection)} from ${connection.peer_host}:${connection.peer_port}, with ${plural(connection.channels, 'channel')}`,
    ),
    actions: connections.map(closing),
    verb: 'Close',
    done: `Closed ${many}`,
  });
}

function OneConnection({
  connection,
  group,
  isOpen,
  channels,
  consumers,
}: { connection: Connection; group: string; isOpen: boolean } & Inside) {
  const own = channels.filter((channel) => channel.connection_details.name === connection.name);
  const readers = consumers.filter((consumer) => consumer.channel_details.connection_name === connection.name);
  const product = connection.client_properties;
  const isCluster = useIsCluster();
  const isAway = useAway().includes(connection.node);
  return (
    <li>
      <details open={isOpen || undefined}>
        <summary>
          <Name text={`${connection.peer_host}:${connection.peer_port}`} />
          <span class="muted">
            {applicationOf(connection) !== group && `${visible(applicationOf(connection))}: `}
            {visible(connection.user)} in {visible(connection.vhost)}
            {isCluster && `, on ${connection.node}`}
            {isAway && ', which is away'}
          </span>
          <span class="muted">
            connected for <Ago time={connection.connected_at} />
          </span>
        </summary>
        <Facts
          rows={[
            ['Protocol', `${connection.protocol}${connection.ssl ? ', encrypted' : ', not encrypted'}`],
            [
              'Client',
              [product?.product, product?.version, product?.platform]
                .filter((text) => typeof text === 'string')
                .map((text) => visible(String(text)))
                .join(', ') || 'not told',
            ],
            [
              'Traffic',
              `${bytes(connection.recv_oct_details?.rate)}/s in, ${bytes(connection.send_oct_details?.rate)}/s out`,
            ],
            ['Heartbeat', connection.timeout ? `every ${connection.timeout} s` : 'none'],
          ]}
        />
        <List
          caption="Channels"
          // Its node counts them.
          rows={isAway ? [] : own}
          rowKey={(channel) => channel.name}
          columns={[
            {
              id: 'number',
              title: 'Channel',
              cell: (channel) =>
                `${channel.number}${channel.confirm ? ', confirms' : ''}${channel.transactional ? ', transactions' : ''}`,
            },
            {
              id: 'publish',
              title: 'Publish/s',
              width: 90,
              isNumber: true,
              onPhone: true,
              cell: (channel) => rate(channel.message_stats?.publish_details?.rate ?? 0),
            },
            {
              id: 'deliver',
              title: 'Deliver/s',
              width: 90,
              isNumber: true,
              onPhone: true,
              cell: (channel) => rate(channel.message_stats?.deliver_get_details?.rate ?? 0),
            },
            {
              id: 'unacked',
              title: 'Unacked',
              width: 90,
              isNumber: true,
              cell: (channel) => count(channel.messages_unacknowledged),
            },
            {
              id: 'unconfirmed',
              title: 'Unconfirmed',
              width: 110,
              isNumber: true,
              cell: (channel) => count(channel.messages_unconfirmed),
            },
          ]}
          empty={<p class="muted">{isAway ? 'Nothing is heard of its channels.' : 'No channel is open.'}</p>}
        />
        {readers.map((consumer) => (
          <p key={consumer.consumer_tag}>
            Consumes <QueueName vhost={consumer.queue.vhost} name={consumer.queue.name} />{' '}
            <span class="muted">as {visible(consumer.consumer_tag)}</span>
          </p>
        ))}
        <div class="row">
          <button type="button" onClick={() => close([connection])}>
            Close…
          </button>
          <details class="more">
            <summary>Client properties</summary>
            <Facts rows={Object.entries(product ?? {}).map(([name, value]) => [visible(name), inline(value)])} />
          </details>
        </div>
      </details>
    </li>
  );
}

/** Consumers by how much they hold of what they may, those that acknowledge nothing first. */
function Slow({
  applications,
  consumers,
  channels,
}: {
  applications: Applications;
  consumers: Consumer[];
  channels: Channel[];
}) {
  const byName = new Map(channels.map((channel) => [channel.name, channel]));
  const load = (consumer: Consumer) => {
    const channel = byName.get(consumer.channel_details.name);
    const unacked = consumer.messages_unacknowledged;
    const isStuck = unansweredFor(unacked, channel?.message_stats) !== undefined;
    return (isStuck ? 1000 : 0) + (consumer.prefetch_count ? unacked / consumer.prefetch_count : unacked / 1000);
  };
  const rows = consumers.filter((consumer) => consumer.ack_required).sort((a, b) => load(b) - load(a));
  return (
    <List
      caption="Consumers, the slowest first"
      rows={rows.slice(0, 100)}
      rowKey={(consumer) => `${consumer.channel_details.name} ${consumer.consumer_tag}`}
      columns={[
        {
          id: 'name',
          title: 'Consumer',
          cell: (consumer) => <ConsumerName consumer={consumer} applications={applications} />,
        },
        {
          id: 'queue',
          title: 'Queue',
          cell: (consumer) => <QueueName vhost={consumer.queue.vhost} name={consumer.queue.name} />,
        },
        {
          id: 'held',
          title: 'Unacknowledged',
          width: 180,
          onPhone: true,
          cell: (consumer) => <Held consumer={consumer} />,
        },
        {
          id: 'ack',
          title: 'Acks/s',
          width: 130,
          isNumber: true,
          onPhone: true,
          cell: (consumer) => rate(byName.get(consumer.channel_details.name)?.message_stats?.ack_details?.rate ?? 0),
        },
        {
          id: 'state',
          title: 'State',
          width: 190,
          onPhone: true,
          cell: (consumer) => <ConsumerState consumer={consumer} channel={byName.get(consumer.channel_details.name)} />,
        },
      ]}
      empty={<Empty title="No consumer acknowledges manually" />}
    />
  );
}
