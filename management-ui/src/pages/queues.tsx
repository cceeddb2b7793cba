// All queues: found by words, sorted by any number, changed many at once.

import { useState } from 'preact/hooks';
import { type Action, argumentsOption, at, words } from '../lib/api';
import { KEYS, NUMBERS, read, type Words } from '../lib/filter';
import { bytes, count, rate } from '../lib/format';
import { useAmqpPort } from '../lib/listeners';
import { vhost } from '../lib/prefs';
import { VERDICT_FIELDS, VERDICT_HISTORY } from '../lib/queues';
import { go, link, place, queueLink, setQuery } from '../lib/router';
import type { Policy, Queue } from '../lib/types';
import { ActionForm, Dialog, Menu } from '../ui/actions';
import { ArgumentFields, readArguments } from '../ui/arguments';
import { Check, Choice, Empty, InVhost, Name, QueueName, Spark, TextField } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { QueueState, signed } from './now';
import { PolicyDialog } from './policy-dialog';
import { forMany } from './queue-actions';
import { VhostField } from './vhost-field';

const FIELDS = `${VERDICT_FIELDS},policy,memory,messages,message_bytes,messages_ready_details.samples`;

const COLUMNS: Column<Queue>[] = [
  {
    id: 'name',
    title: 'Queue',
    sort: 'name',
    cell: (queue) => (
      <InVhost vhost={queue.vhost}>
        <QueueName vhost={queue.vhost} name={queue.name} />
      </InVhost>
    ),
  },
  {
    id: 'type',
    title: 'Type',
    width: 84,
    isRoomy: true,
    sort: 'type',
    cell: (queue) => <span class="muted">{queue.type}</span>,
  },
  {
    id: 'ready',
    title: 'Ready',
    width: 92,
    sort: 'messages_ready',
    isNumber: true,
    onPhone: true,
    cell: (queue) => count(queue.messages_ready),
  },
  { id: 'spark', title: '10 min', width: 84, isRoomy: true, cell: (queue) => <Past queue={queue} /> },
  {
    id: 'unacked',
    title: 'Unacked',
    width: 92,
    sort: 'messages_unacknowledged',
    isNumber: true,
    onPhone: true,
    cell: (queue) => count(queue.messages_unacknowledged),
  },
  {
    id: 'in',
    title: 'In/s',
    width: 76,
    sort: 'message_stats.publish_details.rate',
    isNumber: true,
    cell: (queue) => rate(queue.message_stats?.publish_details?.rate ?? 0),
  },
  {
    id: 'out',
    title: 'Out/s',
    width: 76,
    sort: 'message_stats.deliver_get_details.rate',
    isNumber: true,
    cell: (queue) => rate(queue.message_stats?.deliver_get_details?.rate ?? 0),
  },
  {
    id: 'consumers',
    title: 'Consumers',
    width: 104,
    isRoomy: true,
    sort: 'consumers',
    isNumber: true,
    cell: (queue) => count(queue.consumers),
  },
  { id: 'state', title: 'State', width: 168, onPhone: true, cell: (queue) => <QueueState queue={queue} /> },
  {
    id: 'growth',
    title: 'Change/s',
    width: 100,
    sort: 'messages_ready_details.rate',
    isNumber: true,
    isExtra: true,
    cell: (queue) => signed(queue.messages_ready_details?.rate ?? 0),
  },
  {
    id: 'bytes',
    title: 'Size',
    width: 90,
    sort: 'message_bytes',
    isNumber: true,
    isExtra: true,
    cell: (queue) => bytes(queue.message_bytes),
  },
  {
    id: 'memory',
    title: 'Memory',
    width: 90,
    sort: 'memory',
    isNumber: true,
    isExtra: true,
    cell: (queue) => bytes(queue.memory),
  },
  {
    id: 'policy',
    title: 'Policy',
    width: 140,
    sort: 'policy',
    isExtra: true,
    cell: (queue) => (queue.policy ? <Name text={queue.policy} /> : <span class="muted">none</span>),
  },
];

function Past({ queue }: { queue: Queue }) {
  const samples = queue.messages_ready_details?.samples ?? [];
  const values = samples.map((sample) => sample.sample).reverse();
  return (
    <Spark
      values={values}
      label={`Ready messages in the last ten minutes: from ${count(values[0])} to ${count(values.at(-1))}`}
    />
  );
}

export function QueuesPage() {
  const text = place.value.query.find ?? '';
  const words = read(text);
  const scope = vhost.value ? at`queues/${vhost.value}` : 'queues';
  const [policyFor, setPolicyFor] = useState<Queue[]>();
  return (
    <>
      <header class="page-head">
        <h1>Queues</h1>
        <button type="button" class="primary" onClick={() => setQuery({ new: 'yes' })}>
          Declare a queue
        </button>
      </header>
      <Table<Queue>
        name="queues"
        caption="Queues"
        noun="queue"
        columns={COLUMNS}
        path={`${scope}?${[words.parameters, `lengths_age=600&lengths_incr=60&${VERDICT_HISTORY}&columns=${FIELDS}`].filter(Boolean).join('&')}`}
        rowKey={(queue) => `${queue.vhost}/${queue.name}`}
        tools={
          <>
            <FilterLine text={text} words={words} />
            <FilterHelp />
          </>
        }
        bulk={(queues, clear) => (
          <>
            <button type="button" onClick={() => forMany(queues, 'purge', clear)}>
              Purge
            </button>
            <button type="button" onClick={() => forMany(queues, 'delete', clear)}>
              Delete
            </button>
            <button type="button" onClick={() => setPolicyFor(queues)}>
              Apply a policy
            </button>
            <button type="button" onClick={() => download('queues.json', queues)}>
              Export
            </button>
          </>
        )}
        empty={(total) => (total === 0 ? <NoQueues /> : <NoMatch terms={words.terms} total={total} />)}
      />
      {place.value.query.new && <DeclareQueue />}
      {policyFor && <PolicyDialog initial={policyOf(policyFor)} onClose={() => setPolicyFor(undefined)} />}
    </>
  );
}

export function download(name: string, content: unknown): void {
  const text = typeof content === 'string' ? content : JSON.stringify(content, null, 2);
  const address = URL.createObjectURL(new Blob([text], { type: 'application/json' }));
  const anchor = Object.assign(document.createElement('a'), { href: address, download: name });
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(address), 10_000);
}

const escaped = (name: string) => name.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&');

/** A policy that matches these queues and no others, to begin with. */
function policyOf(queues: Queue[]): Partial<Policy> {
  const first = queues[0]?.vhost ?? '/';
  const names = queues.filter((queue) => queue.vhost === first).map((queue) => escaped(queue.name));
  return {
    vhost: first,
    pattern: names.length === 1 ? `^${names[0]}$` : `^(${names.join('|')})$`,
    'apply-to': 'queues',
  };
}

/** What can be typed, by what it is about. */
const HELP: [string, string][] = [
  ['orders', 'has it in its name'],
  [
    'type:quorum',
    'is a quorum queue, as type:stream is a stream; vhost, policy and state are asked for in the same way',
  ],
  ['ready>1000', `has more messages; with > >= < <= : also ${NUMBERS.join(', ')}`],
  ['consumers:0', 'has nobody who reads it. All words have to fit'],
];

function FilterLine({ text, words: { unknown, unread } }: { text: string; words: Words }) {
  return (
    <div class="filter">
      <input
        type="search"
        aria-label="Filter queues"
        placeholder="Filter: orders type:quorum ready>1000 consumers:0"
        value={text}
        spellcheck={false}
        onInput={(event) => {
          document.getElementById('main')?.scrollTo(0, 0);
          setQuery({ find: event.currentTarget.value });
        }}
      />
      {unknown.length > 0 && (
        <p class="hint" role="status">
          There is no “{unknown[0]}”. Known are {Object.keys(KEYS).join(', ')}.
        </p>
      )}
      {unread.length > 0 && (
        <p class="hint" role="status">
          “{unread[0]}” is not a number.
        </p>
      )}
    </div>
  );
}

const FilterHelp = () => (
  <Menu label="What can be typed?" class="filter-help">
    <dl class="keys">
      {HELP.map(([word, means]) => (
        <div key={word}>
          <dt>
            <code>{word}</code>
          </dt>
          <dd>{means}</dd>
        </div>
      ))}
    </dl>
  </Menu>
);

function NoMatch({ terms, total }: { terms: string[]; total: number }) {
  return (
    <Empty title="No queue matches">
      <p class="chips">
        {terms.map((term) => (
          <button
            key={term}
            type="button"
            class="chip"
            onClick={() => setQuery({ find: terms.filter((other) => other !== term).join(' ') })}
            aria-label={`Remove ${term}`}
          >
            {term} ×
          </button>
        ))}
      </p>
      <button type="button" onClick={() => setQuery({ find: '' })}>
        Show all {count(total)}
      </button>
    </Empty>
  );
}

/** A first program. Short lines: none is broken in the middle of an address. */
const sampleFor = (port: number) => `import pika

address = "amqp://guest:guest@${location.hostname}:${port}/"
connection = pika.BlockingConnection(pika.URLParameters(address))
channel = connection.channel()
channel.queue_declare("hello", durable=True)
channel.basic_publish("", "hello", b"Hello World!")`;

function NoQueues() {
  const port = useAmqpPort();
  return (
    <Empty title="No queues yet">
      <p>Clients make them as they need them. Three ways to begin:</p>
      <ul>
        <li>
          <button type="button" class="as-link" onClick={() => setQuery({ new: 'yes' })}>
            Declare one here
          </button>
        </li>
        <li>
          <a href={link('definitions')}>Import definitions</a>, also those of RabbitMQ
        </li>
        {port === undefined ? (
          <li>From a program. No port is open for AMQP without encryption: see the listeners of the node.</li>
        ) : (
          <li>
            From a program, such as this one in Python:
            <pre>{sampleFor(port)}</pre>
          </li>
        )}
      </ul>
    </Empty>
  );
}

function DeclareQueue() {
  const { query } = place.value;
  const [where, setWhere] = useState(query.vhost || vhost.value || '/');
  const [name, setName] = useState(query.name ?? '');
  const [type, setType] = useState('classic');
  const [isDurable, setDurable] = useState(true);
  const [args, setArgs] = useState<[string, string][]>([]);
  const read = readArguments('queue', args);
  const close = () => setQuery({ new: undefined, vhost: undefined, name: undefined });
  const action: Action | undefined =
    name && !read.error
      ? {
          what: `Declaring ${name}`,
          method: 'PUT',
          path: at`queues/${where}/${name}`,
          body: {
            durable: isDurable || type !== 'classic',
            auto_delete: false,
            arguments: { 'x-queue-type': type, ...read.value },
          },
          cli: [
            [
              ...['declare_queue', '--vhost', where, '--type', type],
              ...(isDurable || type !== 'classic' ? [] : ['--transient']),
              ...argumentsOption(read.value),
              ...words(name),
            ],
          ],
        }
      : undefined;
  return (
    <Dialog title="Declare a queue" onClose={close}>
      <ActionForm action={action} verb="Declare" done={`Declared ${name}`} after={() => go(queueLink(where, name))}>
        <VhostField value={where} onChange={setWhere} />
        <TextField label="Name" value={name} onInput={setName} required autofocus mono />
        <Choice
          label="Type"
          value={type}
          onChange={setType}
          options={[
            ['classic', 'classic: fast, on one node'],
            ['quorum', 'quorum: every message is on the disk before it is delivered'],
            ['stream', 'stream: messages stay, for all who read them, again if need be'],
          ]}
        />
        {type === 'classic' && <Check label="Survives a restart (durable)" checked={isDurable} onChange={setDurable} />}
        <ArgumentFields kind="queue" value={args} onChange={setArgs} error={read.error} />
      </ActionForm>
    </Dialog>
  );
}
