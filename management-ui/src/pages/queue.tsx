// One queue: what its state means, how it went, and what is in it, who reads it, what leads to it, what rules it.

import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import { at, isAskable } from '../lib/api';
import { bytes, count, plural, shownName, span, visible } from '../lib/format';
import { backlogLines, historyQuery, rateLines } from '../lib/history';
import { useLive } from '../lib/live';
import { useNodes } from '../lib/nodes';
import { filterOf, usePeek } from '../lib/peek';
import { VERDICT_FIELDS, VERDICT_HISTORY, verdict } from '../lib/queues';
import { go, lettersLink, link, place, queueLink } from '../lib/router';
import type { Binding, Queue } from '../lib/types';
import { Dialog } from '../ui/actions';
import { Chart } from '../ui/chart';
import { MessageBrowser } from '../ui/messages';
import { Box, Charts, ExchangeName, Failed, Name, RangeChoice, State, Tabs } from '../ui/parts';
import { List } from '../ui/table';
import { Activity } from './activity';
import { BindForm, BindingList } from './bindings';
import { ConsumerList } from './consumers';
import { PublishForm } from './publish';
import { deleteQueue, purgeQueue } from './queue-actions';
import { RedriveDialog } from './redrive';
import { Missing, NotAskable } from './unseen';

export function QueuePage(place: { vhost: string; name: string }) {
  return isAskable(place.vhost) && isAskable(place.name) ? (
    <Known {...place} />
  ) : (
    <NotAskable kind="queue" {...place} />
  );
}

function Known({ vhost, name }: { vhost: string; name: string }) {
  const path = at`queues/${vhost}/${name}`;
  const live = useLive<Queue>(`${path}?${historyQuery()}`);
  const state = useLive<Queue>(`${path}?${VERDICT_HISTORY}&columns=${VERDICT_FIELDS}`);
  const tab = place.value.query.tab ?? 'messages';
  const { data: queue, error } = live;
  if (error?.status === 404) return <Missing kind="queue" vhost={vhost} name={name} />;
  if (!queue) return error ? <Failed error={error} /> : <p class="loading">Loading…</p>;
  // The same as in lists, whatever time the charts show.
  const { tone, word, sentence } = verdict(state.data ?? queue);
  const address = (id: string) => `${queueLink(vhost, name)}?tab=${id}`;
  return (
    <>
      <header class="page-head">
        <div>
          <p class="crumbs">
            <a href={link('queues')}>Queues</a> in the virtual host {shownName(vhost)}
          </p>
          <h1 class="object">
            <Name text={name} />
          </h1>
          <p class="sentence">
            <State tone={tone}>{word}</State> {sentence}
          </p>
          <Offsets queue={queue} />
          <Members queue={queue} />
        </div>
        <div class="row">
          <RangeChoice />
          <Publish queue={queue} />
          {queue.messages_ready ? <SendBack queue={queue} /> : null}
          {queue.type !== 'stream' && (
            <button type="button" onClick={() => purgeQueue(queue)}>
              Purge…
            </button>
          )}
          <button type="button" onClick={() => deleteQueue(queue, () => go(link('queues')))}>
            Delete…
          </button>
        </div>
      </header>
      <Charts>
        <Box>
          <Chart title="Messages a second" lines={rateLines(queue.message_stats)} />
        </Box>
        <Box>
          <Chart title="Messages in the queue" lines={backlogLines(queue)} />
        </Box>
      </Charts>
      <Tabs
        current={tab}
        address={address}
        tabs={[
          ['messages', 'Messages', queue.messages],
          ['consumers', 'Consumers', queue.consumers],
          ['routing', 'Routing'],
          ['settings', 'Settings'],
          ['activity', 'Activity'],
        ]}
      />
      <Box key={tab} class="tab">
        {tab === 'messages' && (
          <MessageBrowser
            vhost={vhost}
            queue={name}
            isEmpty={queue.messages === 0}
            isStream={queue.type === 'stream'}
          />
        )}
        {tab === 'consumers' && <ConsumerList consumers={queue.consumer_details ?? []} queue={queue} />}
        {tab === 'routing' && <Routing queue={queue} />}
        {tab === 'settings' && <Settings queue={queue} />}
        {tab === 'activity' && <Activity kind="queue" vhost={vhost} name={name} />}
      </Box>
    </>
  );
}

/** What there is to read in a stream. */
function Offsets({ queue }: { queue: Queue }) {
  if (queue.type !== 'stream' || !queue.messages) return null;
  return (
    <p class="muted">
      Offsets {count(queue.first_offset)} to {count(queue.committed_offset)}, in{' '}
      {plural(queue.segments ?? 0, 'segment')}, {bytes(queue.message_bytes)}. {retentionOf(queue)}
    </p>
  );
}

/** When the oldest segments of a stream go. */
function retentionOf(queue: Queue): string {
  const inForce = (name: string) => settingsOf(queue).find((setting) => setting.name === name)?.value;
  const [size, age] = [inForce('max-length-bytes'), inForce('max-age')];
  const limits = [typeof size === 'number' && `beyond ${bytes(size)}`, typeof age === 'string' && `after ${age}`];
  const when = limits.filter(Boolean).join(' or ');
  return when ? `Old segments go ${when}.` : 'All of it is kept.';
}

/** The nodes that have a quorum queue or a stream, where there are several. */
function Members({ queue: { leader, members = [], online = [] } }: { queue: Queue }) {
  const learners = useNodes().data?.filter((node) => node.cluster_part === 'learner') ?? [];
  if (members.length < 2) return null;
  return (
    <p class="row members">
      <span class="muted">Members</span>
      {members.map((member) =>
        online.includes(member) && learners.some(({ name }) => name === member) ? (
          <State key={member} tone="calm" title="It is catching up, or the number of nodes is even.">
            {member} does not count
          </State>
        ) : online.includes(member) ? (
          <State key={member} tone="good" title="Online">
            {member === leader ? `${member} leads` : member}
          </State>
        ) : (
          <State key={member} tone="bad">
            {member} is away
          </State>
        ),
      )}
    </p>
  );
}

const FIRST = { step: 1, max: 1, payload_bytes: 0 };
const READY = { state: 'ready' as const, filter: {} };

/** Publishes to this queue alone, through the exchange that leads to every queue by its name. */
function Publish({ queue }: { queue: Queue }) {
  const [isOpen, setOpen] = useState(false);
  const close = () => setOpen(false);
  return (
    <>
      <button type="button" onClick={() => setOpen(true)}>
        Publish…
      </button>
      {isOpen && (
        <Dialog title={`Publish to ${shownName(queue.name)}`} onClose={close} class="wide">
          <PublishForm vhost={queue.vhost} exchange="" routingKey={queue.name} after={close} />
        </Dialog>
      )}
    </>
  );
}

/** Sends dead letters back, those that are searched for below, if the first message is one. */
function SendBack({ queue }: { queue: Queue }) {
  const [first] = usePeek(queue.vhost, queue.name, READY, FIRST).messages;
  const [isOpen, setOpen] = useState(false);
  if (!first?.properties.headers?.['x-first-death-queue']) return null;
  return (
    <>
      <button type="button" onClick={() => setOpen(true)}>
        Send letters back…
      </button>
      {isOpen && (
        <RedriveDialog
          queue={queue}
          filter={filterOf(place.value.query)}
          onClose={() => setOpen(false)}
          // There is how far they are.
          after={() => go(lettersLink(queue))}
        />
      )}
    </>
  );
}

/** What a queue declares or a policy sets, by the name without `x-`. */
const settingOf = (queue: Queue, name: string) =>
  queue.arguments[`x-${name}`] ?? queue.effective_policy_definition?.[name];

function Routing({ queue }: { queue: Queue }) {
  const bindings = useLive<Binding[]>(at`queues/${queue.vhost}/${queue.name}/bindings`);
  const letters = settingOf(queue, 'dead-letter-exchange');
  return (
    <div class="columns">
      <div>
        <h3>What comes in</h3>
        <BindingList live={bindings} side="source" />
        <BindForm vhost={queue.vhost} destination={queue.name} kind="queue" />
      </div>
      <div>
        <h3>Where dead letters go</h3>
        {queue.type === 'stream' ? (
          <p>Nowhere: messages stay in a stream until they are older or more than its limits allow.</p>
        ) : typeof letters === 'string' ? (
          <p>
            Messages that are rejected, expire or are too many go to <ExchangeName vhost={queue.vhost} name={letters} />
            {settingOf(queue, 'dead-letter-routing-key') !== undefined && (
              <>
                {' '}
                with the key <code>{visible(String(settingOf(queue, 'dead-letter-routing-key')))}</code>
              </>
            )}
            .
          </p>
        ) : (
          <p>
            Nowhere: messages that are rejected or expire are gone. A policy with <code>dead-letter-exchange</code>{' '}
            keeps them.
          </p>
        )}
      </div>
    </div>
  );
}

interface Setting {
  name: string;
  value: unknown;
  origin: ComponentChildren;
}

const FIXED = new Set(['queue-type', 'max-priority', 'single-active-consumer']);

/** Each value that is in force, and where it comes from. */
function settingsOf(queue: Queue): Setting[] {
  const policy = queue.effective_policy_definition ?? {};
  const declared = Object.entries(queue.arguments).map(([key, value]) => [key.replace(/^x-/, ''), value] as const);
  const both = new Map(declared);
  const found: Setting[] = declared.map(([name, value]) => {
    const other = policy[name];
    if (queue.type === 'stream' && other !== undefined) {
      return { name, value: other, origin: <>policy, instead of the argument’s {visible(String(value))}</> };
    }
    const isLess = typeof other === 'number' && typeof value === 'number' && other < value;
    return isLess
      ? { name, value: other, origin: <>policy, less than the argument’s {count(value)}</> }
      : { name, value, origin: 'argument of the declaration' };
  });
  for (const [name, value] of Object.entries(policy)) {
    if (!both.has(name)) found.push({ name, value, origin: <PolicyOrigin queue={queue} /> });
  }
  return found.sort((a, b) => Number(FIXED.has(b.name)) - Number(FIXED.has(a.name)) || a.name.localeCompare(b.name));
}

function PolicyOrigin({ queue }: { queue: Queue }) {
  const names = [queue.policy, queue.operator_policy].filter((name): name is string => !!name);
  return (
    <>
      {queue.operator_policy ? 'policies ' : 'policy '}
      {names.map((name, at) => (
        <span key={name}>
          {at > 0 && ' and '}
          <a href={`${link('policies')}?name=${encodeURIComponent(name)}`}>{visible(name)}</a>
        </span>
      ))}
    </>
  );
}

/** Keys whose numbers are milliseconds. */
const TIMES = new Set(['message-ttl', 'expires', 'consumer-timeout', 'delayed-retry-min', 'delayed-retry-max']);

function Value({ name, value }: Setting) {
  if (typeof value !== 'number') return <>{visible(String(value))}</>;
  if (!TIMES.has(name)) return <>{count(value)}</>;
  return (
    <>
      {span(value)} <span class="muted">({count(value)} ms)</span>
    </>
  );
}

function Settings({ queue }: { queue: Queue }) {
  const lifetime = [
    queue.durable ? 'survives a restart' : 'goes with a restart',
    queue.auto_delete && 'goes with its last consumer',
    queue.exclusive && 'belongs to one connection',
  ].filter(Boolean);
  const rows: Setting[] = [
    { name: 'lifetime', value: lifetime.join(', '), origin: 'declaration' },
    ...settingsOf(queue),
  ];
  return (
    <>
      <List
        caption="Settings in force"
        rows={rows}
        rowKey={(row) => row.name}
        columns={[
          { id: 'name', title: 'Setting', width: 260, cell: (row) => <code>{visible(row.name)}</code> },
          {
            id: 'value',
            title: 'In force',
            onPhone: true,
            cell: (row) => <Value {...row} />,
          },
          {
            id: 'origin',
            title: 'From',
            width: 320,
            onPhone: true,
            cell: (row) => <span class="muted">{row.origin}</span>,
          },
        ]}
      />
      <p class="muted">
        {plural(queue.messages ?? 0, 'message')} of {bytes(queue.message_bytes)}, with {bytes(queue.memory)} in memory.
      </p>
    </>
  );
}
