// Messages where they are: a list that takes nothing out, and one of them with its body, its headers, and how it died.

import { useEffect, useLayoutEffect, useState } from 'preact/hooks';
import { at, post } from '../lib/api';
import { draft } from '../lib/draft';
import { bytes, count, moment, plural, visible } from '../lib/format';
import { formatted } from '../lib/json';
import { beginningOf, filterOf, type Looking, usePeek } from '../lib/peek';
import { exchangeLink, go, place, setQuery } from '../lib/router';
import type { Death, Message, Peeked } from '../lib/types';
import { Ago, Copy, Empty, ExchangeName, Facts, Failed, inline, Name, QueueName, Segments, State } from './parts';
import { isForPage, List } from './table';

/** Bytes of a body that the page shows. */
const BODY_MAX = 256 * 1024;

/** Messages are counted from 1, and have offsets in streams. */
const numberOf = (message: Message, isStream: boolean) => count(message.position + (isStream ? 0 : 1));

export function MessageBrowser({
  vhost,
  queue,
  isEmpty,
  isStream,
}: {
  vhost: string;
  queue: string;
  isEmpty: boolean;
  isStream: boolean;
}) {
  const [state, setState] = useState<Looking['state']>('ready');
  const { from = '', key = '', headers = '', body = '' } = place.value.query;
  const [words, setWords] = useState({ from, key, headers, body });
  const asked = filterOf({ key, headers, body });
  const [chosen, setOpen] = useState<Message>();
  const peek = usePeek(vhost, queue, { state, filter: asked, ...(isStream ? beginningOf(from) : {}) });
  // A queue that was purged has none to show.
  const open = peek.messages.length > 0 || peek.isLooking ? chosen : undefined;
  const search = (event: Event) => {
    event.preventDefault();
    setQuery(words);
    // It may not be among what is found.
    setOpen(undefined);
  };
  const isSearch = Object.values(asked).some((value) => value !== undefined);
  const field = (name: keyof typeof words, label: string, placeholder: string) => (
    <input
      aria-label={label}
      placeholder={placeholder}
      value={words[name]}
      spellcheck={false}
      onInput={(event) => setWords({ ...words, [name]: event.currentTarget.value })}
    />
  );
  return (
    <div class="messages">
      <form class="message-tools" onSubmit={search}>
        {isStream ? (
          field('from', 'Where to begin: an offset, or an age such as 1h', 'From offset, or 1h ago')
        ) : (
          <Segments
            label="Which messages"
            value={state}
            options={[
              ['ready', 'Ready'],
              ['unacked', 'Unacknowledged'],
            ]}
            onChange={(state) => {
              setState(state);
              setOpen(undefined);
            }}
          />
        )}
        {field('key', 'Part of the routing key', 'Routing key')}
        {field('headers', 'Headers, as name=value', 'Headers: tenant=a')}
        {field('body', 'Part of the body', 'Text in the body')}
        <button type="submit">Search</button>
        <button type="button" class="quiet" onClick={peek.again}>
          Refresh
        </button>
      </form>
      {peek.error && <Failed error={peek.error} />}
      <div class={open ? 'split' : ''}>
        <div>
          <MessageList messages={peek.messages} open={open} isStream={isStream} onOpen={setOpen} />
          {!peek.isLooking && !peek.error && peek.messages.length === 0 && (
            <Empty
              title={
                isSearch
                  ? 'No message matches'
                  : state === 'unacked'
                    ? 'No consumer holds a message'
                    : 'The queue is empty'
              }
            >
              {isEmpty && (
                <p>
                  Messages appear here as soon as they wait. Looking at them changes nothing: not their order, not how
                  often they were delivered.
                </p>
              )}
            </Empty>
          )}
          <p class="message-foot muted">
            {peek.isLooking ? (
              <>
                Looked at {count(peek.lookedAt)}…{' '}
                <button type="button" class="small" onClick={peek.stop}>
                  Stop
                </button>
              </>
            ) : (
              peek.messages.length > 0 && (
                <>
                  {isSearch
                    ? `${count(peek.messages.length)} of ${peek.hasMore ? 'the first ' : ''}${plural(peek.lookedAt, 'message')}.`
                    : `${peek.hasMore ? 'The first ' : ''}${plural(peek.messages.length, 'message')}.`}{' '}
                  {peek.hasMore && (
                    <button type="button" class="small" onClick={peek.more}>
                      More
                    </button>
                  )}
                </>
              )
            )}
          </p>
        </div>
        {open && (
          <MessagePanel
            key={`${open.position} ${open.arrived}`}
            vhost={vhost}
            queue={queue}
            message={open}
            isStream={isStream}
            onClose={() => setOpen(undefined)}
          />
        )}
      </div>
    </div>
  );
}

const deathsOf = (message: Message): Death[] => {
  const deaths = message.properties.headers?.['x-death'];
  return Array.isArray(deaths) ? (deaths as Death[]) : [];
};

function MessageList({
  messages,
  open,
  isStream,
  onOpen,
}: {
  messages: Message[];
  open?: Message;
  isStream: boolean;
  onOpen: (message: Message) => void;
}) {
  if (messages.length === 0) return null;
  return (
    <List
      caption="Messages"
      rows={messages}
      rowKey={(message, index) => `${message.position} ${index}`}
      opens
      columns={[
        {
          id: 'position',
          title: isStream ? 'Offset' : '#',
          width: 62,
          cell: (message) => (
            <button
              type="button"
              class="as-link number"
              aria-pressed={message.position === open?.position && message.arrived === open.arrived}
              onClick={() => onOpen(message)}
              aria-label={`Open message ${numberOf(message, isStream)}`}
            >
              {numberOf(message, isStream)}
            </button>
          ),
        },
        {
          id: 'age',
          title: 'Age',
          width: 84,
          onPhone: true,
          cell: (message) => (message.arrived ? <Ago time={message.arrived} /> : '–'),
        },
        {
          id: 'key',
          title: 'Routing key',
          width: open ? 140 : 220,
          onPhone: true,
          cell: (message) => <Name text={message.routing_key} mono />,
        },
        // What is in a message tells it from the others, also while one of them is open.
        {
          id: 'body',
          title: 'Body',
          onPhone: true,
          cell: (message) => (
            <span class="name mono muted">
              {visible(message.payload_encoding === 'string' ? message.payload.slice(0, 200) : '(binary)')}
            </span>
          ),
        },
        ...(open
          ? []
          : [
              {
                id: 'size',
                title: 'Size',
                width: 80,
                isNumber: true,
                cell: (message: Message) => bytes(message.payload_bytes),
              },
            ]),
        { id: 'state', title: 'History', width: open ? 110 : 150, cell: (message) => <Past message={message} /> },
      ]}
    />
  );
}

function Past({ message }: { message: Message }) {
  const death = deathsOf(message)[0];
  if (death) return <State tone="warn">{visible(death.reason)}</State>;
  if (message.consumer_tag) return <Name text={`held by ${message.consumer_tag}`} />;
  return <span class="muted">{message.redelivered ? 'redelivered' : 'new'}</span>;
}

/** One message at the side; more of its body is fetched where the list has only the beginning. */
export function MessagePanel({
  vhost,
  queue,
  message,
  isStream = false,
  onClose,
}: {
  vhost: string;
  queue: string;
  message: Message;
  isStream?: boolean;
  onClose: () => void;
}) {
  const [whole, setWhole] = useState(message);
  const [view, setView] = useState('body');
  useEffect(() => {
    if (!message.truncated) return;
    const body = { state: message.state, offset: message.position, count: 1, payload_bytes: BODY_MAX };
    post<Peeked>(at`queues/${vhost}/${queue}/peek`, body).then(
      ({ messages: [found] }) => {
        // What is there now may be another message: then the beginning has to do.
        if (
          found &&
          found.payload_bytes === message.payload_bytes &&
          found.payload.startsWith(message.payload.slice(0, 100))
        )
          setWhole(found);
      },
      () => {},
    );
  }, [message, vhost, queue]);
  useLayoutEffect(() => {
    // Before the list hears of it: the row that was opened keeps the focus.
    const press = (event: KeyboardEvent) => {
      if (event.key !== 'Escape' || !isForPage(event) || document.querySelector('.menu[open]')) return;
      event.stopPropagation();
      onClose();
    };
    document.addEventListener('keydown', press, true);
    return () => document.removeEventListener('keydown', press, true);
  }, [onClose]);
  const deaths = deathsOf(message);
  const headers = Object.entries(message.properties.headers ?? {}).filter(([name]) => name !== 'x-death');
  const again = () => {
    draft.value = {
      vhost,
      key: message.routing_key,
      payload: whole.payload,
      encoding: whole.payload_encoding,
      properties: message.properties,
    };
    go(exchangeLink(vhost, message.exchange));
  };
  return (
    <aside class="panel" aria-label={`Message ${numberOf(message, isStream)}`}>
      <header>
        <h3>Message {numberOf(message, isStream)}</h3>
        <div class="actions">
          <Copy text={whole.payload} label="Copy body" />
          <button type="button" class="quiet small" onClick={() => save(whole)}>
            Download
          </button>
          <button type="button" class="quiet small" onClick={again}>
            Publish again…
          </button>
        </div>
        <button type="button" class="quiet" onClick={onClose} aria-label="Close the message">
          ×
        </button>
      </header>
      <Segments
        label="Part of the message"
        value={view}
        options={[
          ['body', 'Body'],
          ['headers', `Headers ${headers.length || ''}`],
          ['properties', 'Properties'],
          ...(deaths.length ? [['deaths', `Deaths ${deaths.length}`] as const] : []),
        ]}
        onChange={setView}
      />
      {view === 'body' && <Body message={whole} />}
      {view === 'headers' &&
        (headers.length ? (
          <Facts rows={headers.map(([name, value]) => [<code key={name}>{visible(name)}</code>, inline(value)])} />
        ) : (
          <p class="muted">No headers.</p>
        ))}
      {view === 'properties' && <PropertyFacts vhost={vhost} message={message} />}
      {view === 'deaths' && <Deaths vhost={vhost} deaths={deaths} />}
    </aside>
  );
}

function save(message: Message): void {
  const raw =
    message.payload_encoding === 'base64'
      ? Uint8Array.from(atob(message.payload), (character) => character.charCodeAt(0))
      : message.payload;
  const address = URL.createObjectURL(new Blob([raw]));
  Object.assign(document.createElement('a'), { href: address, download: `message-${message.position + 1}` }).click();
  setTimeout(() => URL.revokeObjectURL(address), 10_000);
}

function PropertyFacts({ vhost, message }: { vhost: string; message: Message }) {
  const others = Object.entries(message.properties).filter(([name]) => name !== 'headers');
  return (
    <Facts
      rows={[
        ['Exchange', <ExchangeName key="exchange" vhost={vhost} name={message.exchange} />],
        ['Routing key', <code key="key">{visible(message.routing_key)}</code>],
        ['Arrived', message.arrived ? moment(message.arrived) : 'not known'],
        ...(message.delivered
          ? [['Delivered', `${moment(message.delivered)} to ${message.consumer_tag}`] as [string, string]]
          : []),
        ['Redelivered', message.redelivered ? 'yes' : 'no'],
        ...others.map(([name, value]): [string, string] => [
          name.replaceAll('_', ' '),
          name === 'timestamp'
            ? moment(Number(value) * 1000)
            : name === 'delivery_mode'
              ? value === 2
                ? '2, persistent'
                : '1, transient'
              : inline(value),
        ]),
      ]}
    />
  );
}

/** The history of a message's deaths, the first one first. */
function Deaths({ vhost, deaths }: { vhost: string; deaths: Death[] }) {
  return (
    <ol class="deaths">
      {[...deaths].reverse().map((death) => (
        <li key={`${death.queue} ${death.reason}`}>
          <State tone="warn">{visible(death.reason)}</State> in <QueueName vhost={vhost} name={death.queue} />
          {death.count > 1 && <b> {count(death.count)} times</b>}
          <p class="muted">
            {moment(death.time * 1000)}; it had come through <ExchangeName vhost={vhost} name={death.exchange} /> with{' '}
            <code>{visible(death['routing-keys'].join(', '))}</code>
          </p>
        </li>
      ))}
    </ol>
  );
}

type View = 'formatted' | 'raw' | 'hex' | 'image';

function Body({ message }: { message: Message }) {
  const type = message.properties.content_type ?? '';
  const isImage =
    /^image\/(png|jpeg|gif|webp)$/.test(type) && message.payload_encoding === 'base64' && !message.truncated;
  const lines = message.payload_encoding === 'string' ? pretty(message.payload) : undefined;
  const [view, setView] = useState<View>(
    isImage ? 'image' : lines ? 'formatted' : message.payload_encoding === 'base64' ? 'hex' : 'raw',
  );
  const views: [View, string][] = [];
  if (isImage) views.push(['image', 'Picture']);
  if (lines) views.push(['formatted', 'Formatted']);
  if (message.payload_encoding === 'string') views.push(['raw', 'Raw']);
  views.push(['hex', 'Hex']);
  return (
    <div class="body">
      <div class="row">
        <Segments label="How to show the body" value={view} options={views} onChange={setView} />
        <span class="muted">
          {bytes(message.payload_bytes)}
          {type && ` · ${visible(type)}`}
          {message.truncated && ', the rest is cut off here'}
        </span>
      </div>
      {view === 'image' ? (
        <img src={`data:${type};base64,${message.payload}`} alt="Body of the message" />
      ) : (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: a part that scrolls must be reached by keys.
        <pre tabIndex={0}>
          {view === 'formatted' ? lines : view === 'hex' ? hex(message) : visibleText(message.payload)}
        </pre>
      )}
      {message.payload_bytes === 0 && <p class="muted">The body is empty.</p>}
    </div>
  );
}

/** Line breaks and tabs are what they are; other characters that cannot be seen are made visible. */
const visibleText = (text: string) =>
  text
    .split('\n')
    .map((line) => line.split('\t').map(visible).join('\t'))
    .join('\n');

/** JSON and XML with line breaks. */
function pretty(text: string): string | undefined {
  const start = text.trimStart()[0];
  if (start === '{' || start === '[') {
    const lines = formatted(text);
    return lines && visibleText(lines);
  }
  if (start !== '<') return undefined;
  let depth = 0;
  const lines = text
    .replace(/>\s*</g, '>\n<')
    .split('\n')
    .map((line) => {
      if (/^<\//.test(line)) depth -= 1;
      const shown = '  '.repeat(Math.max(0, depth)) + line;
      if (/^<[^!?/]/.test(line) && !/\/>$|<\//.test(line)) depth += 1;
      return shown;
    });
  return visibleText(lines.join('\n'));
}

const HEX_MAX = 16 * 1024;

function hex(message: Message): string {
  const all =
    message.payload_encoding === 'base64'
      ? Uint8Array.from(atob(message.payload), (character) => character.charCodeAt(0))
      : new TextEncoder().encode(message.payload);
  const lines: string[] = [];
  for (let from = 0; from < Math.min(all.length, HEX_MAX); from += 16) {
    const part = [...all.slice(from, from + 16)];
    const codes = part
      .map((byte) => byte.toString(16).padStart(2, '0'))
      .join(' ')
      .padEnd(47);
    const text = part.map((byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : '.')).join('');
    lines.push(`${from.toString(16).padStart(6, '0')}  ${codes}  ${text}`);
  }
  if (all.length > HEX_MAX) lines.push(`… and ${bytes(all.length - HEX_MAX)} more`);
  return lines.join('\n');
}
