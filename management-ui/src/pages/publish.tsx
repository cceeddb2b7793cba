// A message as it would be published: where it would go, told while it is typed, and the button that sends it.

import { useEffect, useState } from 'preact/hooks';
import { type Action, at, post, words } from '../lib/api';
import { draft } from '../lib/draft';
import { count, visible } from '../lib/format';
import { kept } from '../lib/prefs';
import type { Route, RouteBinding } from '../lib/types';
import { ActionForm, tell, tellFailure } from '../ui/actions';
import { asPairs, readValue } from '../ui/arguments';
import { Check, Choice, ExchangeName, Failed, Field, QueueName, State, TextField } from '../ui/parts';

interface Sample {
  name: string;
  key: string;
  headers: [string, string][];
  payload: string;
  encoding: 'string' | 'base64';
  type: string;
  isPersistent: boolean;
  others: Record<string, unknown>;
}

const NEW: Sample = {
  name: '',
  key: '',
  headers: [],
  payload: '',
  encoding: 'string',
  type: 'application/json',
  isPersistent: true,
  others: {},
};
const SAMPLES_MAX = 30;
const samples = kept<Sample[]>('samples', []);

/** What came from a message that was looked at, if that is how the user came here. */
function first(vhost: string, key: string): Sample {
  const from = draft.peek();
  if (!from || from.vhost !== vhost) return { ...NEW, key };
  const { headers = {}, content_type = '', delivery_mode, ...others } = from.properties;
  return {
    ...NEW,
    key: from.key,
    payload: from.payload,
    encoding: from.encoding,
    headers: asPairs(headers).filter(([name]) => !/^x-(death|first-death|last-death)/.test(name)),
    type: content_type,
    isPersistent: delivery_mode === 2,
    others,
  };
}

function isBase64(text: string): boolean {
  try {
    atob(text);
    return true;
  } catch {
    return false;
  }
}

/** Publishes to an exchange, by its name. `routingKey`: what it is to begin with. */
export function PublishForm({
  vhost,
  exchange,
  routingKey = '',
  after,
}: {
  vhost: string;
  exchange: string;
  routingKey?: string;
  after?: () => void;
}) {
  const [message, setMessage] = useState(() => first(vhost, routingKey));
  useEffect(() => {
    draft.value = null;
  }, []);
  const set = (changes: Partial<Sample>) => setMessage((before) => ({ ...before, ...changes }));
  const headers = Object.fromEntries(
    message.headers.filter(([name]) => name).map(([name, text]) => [name, readValue(text)]),
  );
  const name = exchange || 'amq.default';
  const properties = {
    ...message.others,
    delivery_mode: message.isPersistent ? 2 : 1,
    headers,
    ...(message.type && { content_type: message.type }),
  };
  const isReadable = message.encoding === 'string' || isBase64(message.payload);
  const action: Action | undefined = isReadable
    ? {
        what: 'Publishing',
        method: 'POST',
        path: at`exchanges/${vhost}/${name}/publish`,
        body: {
          routing_key: message.key,
          payload: message.payload,
          payload_encoding: message.encoding,
          properties,
        },
        cli: [
          [
            ...['publish_message', '--vhost', vhost, '--properties', JSON.stringify(properties)],
            ...(message.encoding === 'base64' ? ['--payload-encoding', 'base64'] : []),
            ...words(exchange, message.key, message.payload),
          ],
        ],
      }
    : undefined;
  const published = (answer: unknown) => {
    const isRouted = (answer as { routed?: boolean } | null)?.routed;
    if (isRouted) tell('Published');
    else tellFailure('Published, and lost: no binding takes it');
    after?.();
  };
  const save = () => {
    const name = message.name || message.key || 'sample';
    samples.value = [{ ...message, name }, ...samples.value.filter((sample) => sample.name !== name)].slice(
      0,
      SAMPLES_MAX,
    );
    tell(`Saved as ${name}, in this browser`);
  };
  return (
    <div class="columns">
      <ActionForm action={action} verb="Publish" after={published}>
        {samples.value.length > 0 && (
          <Choice
            label="Saved sample"
            value={message.name}
            options={[['', 'none'], ...samples.value.map((sample) => [sample.name, sample.name] as const)]}
            onChange={(name) => setMessage(samples.value.find((sample) => sample.name === name) ?? NEW)}
          />
        )}
        <TextField label="Routing key" value={message.key} onInput={(key) => set({ key })} mono autofocus />
        <Headers value={message.headers} onChange={(headers) => set({ headers })} />
        <Field
          label="Body"
          hint={message.encoding === 'base64' ? 'As base64.' : undefined}
          error={isReadable ? undefined : 'This is not base64. For a text choose “text” below.'}
        >
          {(id, note) => (
            <textarea
              id={id}
              aria-describedby={note}
              class="mono"
              value={message.payload}
              spellcheck={false}
              onInput={(event) => set({ payload: event.currentTarget.value })}
            />
          )}
        </Field>
        <details class="more">
          <summary>Content type, persistence, samples</summary>
          <div class="stack">
            <div class="two">
              <TextField label="Content type" value={message.type} onInput={(type) => set({ type })} mono />
              <Choice
                label="Body is"
                value={message.encoding}
                options={[
                  ['string', 'text'],
                  ['base64', 'base64'],
                ]}
                onChange={(encoding) => set({ encoding: encoding as 'string' })}
              />
            </div>
            <Check
              label="Persistent: survives a restart in durable queues"
              checked={message.isPersistent}
              onChange={(isPersistent) => set({ isPersistent })}
            />
            <div class="row">
              <TextField
                label="Keep it as a sample"
                placeholder={message.key || 'name'}
                value={message.name}
                onInput={(name) => set({ name })}
              />
              <button type="button" class="beside-field" onClick={save}>
                Save sample
              </button>
            </div>
          </div>
        </details>
      </ActionForm>
      <Destinations vhost={vhost} exchange={exchange} routingKey={message.key} headers={headers} />
    </div>
  );
}

function Headers({ value, onChange }: { value: [string, string][]; onChange: (value: [string, string][]) => void }) {
  const set = (at: number, pair: [string, string]) => onChange(value.map((old, index) => (index === at ? pair : old)));
  return (
    <fieldset class="arguments-fields">
      <legend>Headers</legend>
      {value.map(([name, text], at) => (
        <div class="pair" key={at}>
          <input
            aria-label="Name of the header"
            class="mono"
            value={name}
            onInput={(event) => set(at, [event.currentTarget.value, text])}
          />
          <input
            aria-label={`Value of ${name}`}
            class="mono"
            value={text}
            onInput={(event) => set(at, [name, event.currentTarget.value])}
          />
          <button
            type="button"
            class="quiet"
            aria-label={`Remove ${name}`}
            onClick={() => onChange(value.filter((_, index) => index !== at))}
          >
            ×
          </button>
        </div>
      ))}
      <button type="button" class="small" onClick={() => onChange([...value, ['', '']])}>
        Add a header
      </button>
    </fieldset>
  );
}

/** Asks where the message would go, a moment after the typing. */
function Destinations({
  vhost,
  exchange,
  routingKey,
  headers,
}: {
  vhost: string;
  exchange: string;
  routingKey: string;
  headers: Record<string, unknown>;
}) {
  const [route, setRoute] = useState<Route>();
  const [error, setError] = useState<Error>();
  const question = JSON.stringify({ exchange, routing_key: routingKey, headers });
  useEffect(() => {
    const aborter = new AbortController();
    const timer = setTimeout(async () => {
      try {
        setRoute(
          await post<Route>(at`vhosts/${vhost}/route`, question, {
            signal: aborter.signal,
            tried: 'Asking where it would go',
          }),
        );
        setError(undefined);
      } catch (error) {
        if (!aborter.signal.aborted) setError(error as Error);
      }
    }, 120);
    return () => {
      clearTimeout(timer);
      aborter.abort();
    };
  }, [question, vhost]);
  if (error) return <Failed error={error} />;
  if (!route) return <p class="loading">Asking the broker…</p>;
  return (
    <div class="route" aria-live="polite">
      <h3>
        {route.routed ? (
          `It would go to ${route.queues.length === 1 ? 'one queue' : `${count(route.queues.length)} queues`}`
        ) : (
          <State tone="warn">It would go nowhere and be lost</State>
        )}
      </h3>
      {route.queues.length > 0 && (
        <ul class="route-queues">
          {route.queues.map((queue) => (
            <li key={queue.name}>
              <QueueName vhost={vhost} name={queue.name} />
              {queue.through.length > 1 && (
                <span class="muted"> through {queue.through.slice(1).map(visible).join(', ')}</span>
              )}
            </li>
          ))}
        </ul>
      )}
      {route.note && <p class="muted">{route.note}</p>}
      {route.exchanges.map((step) => (
        <section key={step.name}>
          {(route.exchanges.length > 1 || step.alternate_exchange) && (
            <h4>
              <ExchangeName vhost={vhost} name={step.name} />
              {step.reached_by === 'alternate' && <span class="muted"> as the alternate exchange</span>}
            </h4>
          )}
          <Bindings vhost={vhost} title="Matching bindings" bindings={step.matched} isMatch />
          <Bindings vhost={vhost} title="Other bindings" bindings={step.missed} total={step.missed_total} />
        </section>
      ))}
      {route.truncated && <p class="muted">There is more than is shown here.</p>}
    </div>
  );
}

function Bindings({
  vhost,
  title,
  bindings,
  total = bindings.length,
  isMatch,
}: {
  vhost: string;
  title: string;
  bindings: RouteBinding[];
  total?: number;
  isMatch?: boolean;
}) {
  if (bindings.length === 0) return null;
  const shown = bindings.slice(0, 50);
  return (
    <>
      <p class="muted">{title}</p>
      <ul class={`route-bindings ${isMatch ? 'fits' : ''}`}>
        {shown.map((binding) => (
          <li
            key={`${binding.destination_type} ${binding.destination} ${binding.routing_key} ${JSON.stringify(binding.arguments)}`}
          >
            {binding.destination_type === 'queue' ? (
              <QueueName vhost={vhost} name={binding.destination} />
            ) : (
              <ExchangeName vhost={vhost} name={binding.destination} />
            )}
            <span class="muted">
              {!isMatch && binding.routing_key && <code>{visible(binding.routing_key)}: </code>}
              {visible(binding.why)}
            </span>
          </li>
        ))}
      </ul>
      {total > shown.length && <p class="muted">and {count(total - shown.length)} more</p>}
    </>
  );
}
