// Arguments of queues, exchanges and bindings, and keys of policies: known ones with their kind and what they mean, others as JSON.

import { useId } from 'preact/hooks';
import { parseExactly } from '../lib/json';
import { wholeNumber } from '../lib/number';

type Kind = 'queue' | 'exchange' | 'binding' | 'policy';

interface Known {
  name: string;
  kinds: Kind[];
  /** What a value is like. */
  like: 'number' | 'text' | readonly string[];
  means: string;
}

const KNOWN: Known[] = [
  { name: 'message-ttl', kinds: ['queue', 'policy'], like: 'number', means: 'milliseconds that a message may wait' },
  {
    name: 'expires',
    kinds: ['queue', 'policy'],
    like: 'number',
    means: 'milliseconds without use until the queue goes',
  },
  { name: 'max-length', kinds: ['queue', 'policy'], like: 'number', means: 'messages at most' },
  { name: 'max-length-bytes', kinds: ['queue', 'policy'], like: 'number', means: 'bytes of bodies at most' },
  {
    name: 'overflow',
    kinds: ['queue', 'policy'],
    like: ['drop-head', 'reject-publish', 'reject-publish-dlx'],
    means: 'what happens when it is full',
  },
  {
    name: 'dead-letter-exchange',
    kinds: ['queue', 'policy'],
    like: 'text',
    means: 'where rejected and expired messages go',
  },
  {
    name: 'dead-letter-routing-key',
    kinds: ['queue', 'policy'],
    like: 'text',
    means: 'their routing key from then on',
  },
  {
    name: 'dead-letter-strategy',
    kinds: ['queue', 'policy'],
    like: ['at-most-once', 'at-least-once'],
    means: 'quorum queues: whether letters must arrive',
  },
  {
    name: 'delivery-limit',
    kinds: ['queue', 'policy'],
    like: 'number',
    means: 'quorum queues: deliveries until a message is dead',
  },
  {
    name: 'max-age',
    kinds: ['queue', 'policy'],
    like: 'text',
    means: 'streams: how long messages are kept at least, such as 7D or 12h',
  },
  {
    name: 'stream-max-segment-size-bytes',
    kinds: ['queue', 'policy'],
    like: 'number',
    means: 'streams: bytes that are deleted at once',
  },
  { name: 'max-priority', kinds: ['queue'], like: 'number', means: 'priorities, 1 to 255' },
  { name: 'single-active-consumer', kinds: ['queue'], like: ['true', 'false'], means: 'one consumer at a time' },
  { name: 'consumer-timeout', kinds: ['queue', 'policy'], like: 'number', means: 'milliseconds to acknowledge' },
  {
    name: 'alternate-exchange',
    kinds: ['exchange', 'policy'],
    like: 'text',
    means: 'where messages go that no binding takes',
  },
  {
    name: 'match',
    kinds: ['binding'],
    like: ['all', 'any', 'all-with-x', 'any-with-x'],
    means: 'headers exchanges: how many of the headers below must be the same',
  },
];

const nameFor = (known: Known, kind: Kind) =>
  kind === 'policy' || known.name === 'alternate-exchange' ? known.name : `x-${known.name}`;

function find(name: string, kind: Kind): Known | undefined {
  return KNOWN.find((known) => known.kinds.includes(kind) && nameFor(known, kind) === name);
}

/** What was typed as values, with what is wrong with it. */
export function readArguments(
  kind: Kind,
  pairs: [string, string][],
): { value: Record<string, unknown>; error?: string } {
  const value: Record<string, unknown> = {};
  for (const [name, text] of pairs) {
    if (name === '') continue;
    const known = find(name, kind);
    if (known?.like === 'number') {
      const number = wholeNumber(text);
      if (number === undefined) return { value, error: `${name} needs a whole number: ${known.means}.` };
      value[name] = number;
    } else if (known?.like === 'text') {
      value[name] = text;
    } else {
      value[name] = readValue(text);
    }
  }
  return { value };
}

/** Numbers, true, lists: as JSON; all else is a text. */
export function readValue(text: string): unknown {
  try {
    return parseExactly(text);
  } catch {
    return text;
  }
}

/** Values as they would be typed. A text that would be read as something else, such as "123", gets its quotes. */
export const asPairs = (value: Record<string, unknown>, kind?: Kind): [string, string][] =>
  Object.entries(value).map(([name, item]) => {
    const isPlain = typeof item === 'string' && ((kind && find(name, kind)) || readValue(item) === item);
    return [name, isPlain ? item : JSON.stringify(item)];
  });

export function ArgumentFields({
  kind,
  value,
  onChange,
  error,
  title = 'Arguments',
}: {
  kind: Kind;
  value: [string, string][];
  onChange: (value: [string, string][]) => void;
  error?: string;
  title?: string;
}) {
  const id = useId();
  const set = (at: number, pair: [string, string]) => onChange(value.map((old, index) => (index === at ? pair : old)));
  const free = KNOWN.filter(
    (known) => known.kinds.includes(kind) && !value.some(([name]) => name === nameFor(known, kind)),
  );
  return (
    <fieldset class="arguments-fields">
      <legend>{title}</legend>
      {value.map(([name, text], at) => {
        const known = find(name, kind);
        return (
          <div class="pair" key={at}>
            <input
              aria-label="Name"
              class="mono"
              value={name}
              onInput={(event) => set(at, [event.currentTarget.value, text])}
            />
            {typeof known?.like === 'object' ? (
              <select
                aria-label={`Value of ${name}`}
                value={text}
                onChange={(event) => set(at, [name, event.currentTarget.value])}
              >
                {known.like.map((option) => (
                  <option key={option}>{option}</option>
                ))}
              </select>
            ) : (
              <input
                aria-label={`Value of ${name}`}
                aria-describedby={`${id}-${at}`}
                class="mono"
                value={text}
                inputMode={known?.like === 'number' ? 'numeric' : undefined}
                onInput={(event) => set(at, [name, event.currentTarget.value])}
              />
            )}
            <button
              type="button"
              class="quiet"
              aria-label={`Remove ${name}`}
              onClick={() => onChange(value.filter((_, index) => index !== at))}
            >
              ×
            </button>
            {known && (
              <p class="hint" id={`${id}-${at}`}>
                {known.means}
              </p>
            )}
          </div>
        );
      })}
      <select
        aria-label="Add"
        value=""
        onChange={(event) => {
          const name = event.currentTarget.value;
          event.currentTarget.value = '';
          const like = find(name, kind)?.like;
          onChange([...value, [name === 'other' ? '' : name, typeof like === 'object' ? (like[0] ?? '') : '']]);
        }}
      >
        <option value="">Add…</option>
        {free.map((known) => (
          <option key={known.name} value={nameFor(known, kind)}>
            {nameFor(known, kind)}: {known.means}
          </option>
        ))}
        <option value="other">{kind === 'binding' ? 'a header that messages must have' : 'another one'}</option>
      </select>
      {error && (
        <p class="hint wrong-text" role="alert">
          {error}
        </p>
      )}
    </fieldset>
  );
}
