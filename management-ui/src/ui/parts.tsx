// Small parts that all pages are made of.

import { computed, signal } from '@preact/signals';
import { Component, type ComponentChildren } from 'preact';
import { useId, useMemo, useState } from 'preact/hooks';
import type { ApiError } from '../lib/api';
import { bytes, clock, count, moment, plural, shownName, span, visible } from '../lib/format';
import type { Live } from '../lib/live';
import { wholeNumber } from '../lib/number';
import { vhost as chosenVhost, RANGES, range } from '../lib/prefs';
import { exchangeLink, queueLink } from '../lib/router';

export type Tone = 'bad' | 'warn' | 'good' | 'calm';

/** A state in words; the shape before them says how serious it is, also to who sees no colours. */
export function State({ tone, children, title }: { tone: Tone; children: ComponentChildren; title?: string }) {
  return (
    <span class={`state ${tone}`} title={title}>
      {children}
    </span>
  );
}

/** A piece of a page. If it cannot be drawn it says so, and the rest of the page goes on. */
export class Box extends Component<
  {
    title?: ComponentChildren;
    note?: ComponentChildren;
    actions?: ComponentChildren;
    children?: ComponentChildren;
    class?: string;
    flush?: boolean;
  },
  { error?: Error }
> {
  static getDerivedStateFromError(error: Error) {
    return { error };
  }

  render() {
    const { title, note, actions, children, flush } = this.props;
    const { error } = this.state;
    return (
      <section class={`box ${this.props.class ?? ''} ${flush ? 'flush' : ''}`}>
        {(title || actions) && (
          <header class="box-head">
            {title && <h2>{title}</h2>}
            {note && <span class="muted">{note}</span>}
            {actions && <div class="actions">{actions}</div>}
          </header>
        )}
        {error ? (
          <div class="failed" role="alert">
            <strong>This part cannot be shown.</strong>
            <p>{error.message}</p>
            <button type="button" onClick={() => this.setState({ error: undefined })}>
              Try again
            </button>
          </div>
        ) : (
          <div class="box-body">{children}</div>
        )}
      </section>
    );
  }
}

function reasonOf({ status, said, isShortened }: ApiError): string {
  if (isShortened) return `It was ${said}.`;
  return `The broker said: ${visible(said)}${status ? ` (${status})` : ''}`;
}

/** What was tried, what the broker said, what to do. */
export function Failed({ error, below }: { error: ApiError | Error; below?: string }) {
  const told = 'tried' in error ? error : undefined;
  return (
    <div class="failed" role="alert">
      <strong>{told ? told.outcome : 'This did not work'}</strong>
      <p>{told ? reasonOf(told) : error.message}</p>
      {told && <p class="muted">{told.advice}</p>}
      {below && <p>{below}</p>}
    </div>
  );
}

/** Data that is there, on its way, or was refused. What was there before a refusal stays below it. */
export function Part<T>({ live, children }: { live: Live<T>; children: (data: T) => ComponentChildren }) {
  const { data, error } = live;
  if (data === undefined) return error ? <Failed error={error} /> : <p class="loading">Loading…</p>;
  return (
    <>
      {error && <Failed error={error} below="What follows is from before, and is not kept up to date." />}
      {children(data)}
    </>
  );
}

export function Empty({ title, children }: { title: ComponentChildren; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <strong>{title}</strong>
      {children}
    </div>
  );
}

/** A measure against its limit, in words and as a bar. */
export function Meter({
  label,
  value,
  limit,
  text,
  isLow,
}: {
  label: string;
  value: number;
  limit: number;
  text: string;
  isLow?: boolean;
}) {
  const share = limit > 0 ? Math.min(1, value / limit) : 0;
  const tone = isLow ? 'bad' : share >= 0.9 ? 'warn' : '';
  return (
    <div class={`meter ${tone}`}>
      <span class="meter-label">{label}</span>
      <span class="meter-text">{text}</span>
      <span class="meter-bar" aria-hidden="true">
        <span style={{ width: `${Math.max(share * 100, value > 0 ? 1 : 0)}%` }} />
      </span>
    </div>
  );
}

/** How something went in the last minutes, as a line without axes. */
export function Spark({ values, label }: { values: number[]; label: string }) {
  if (values.length < 2) return <span class="spark" />;
  const top = Math.max(...values, 1);
  const step = 64 / (values.length - 1);
  const points = values
    .map((value, at) => `${(at * step).toFixed(1)},${(17 - (value / top) * 15).toFixed(1)}`)
    .join(' ');
  return (
    <svg class="spark" viewBox="0 0 64 18" role="img" aria-label={label}>
      <polyline points={points} />
    </svg>
  );
}

/** The name of something, cut in the middle of nowhere only when it must; the whole one is in the title. */
export function Name({
  text,
  href,
  mono,
  isCurrent,
}: {
  text: string;
  href?: string;
  mono?: boolean;
  isCurrent?: boolean;
}) {
  const shown = shownName(text);
  const style = `name ${mono ? 'mono' : ''}`;
  return href ? (
    <a class={style} href={href} title={shown} aria-current={isCurrent ? 'true' : undefined}>
      <bdi>{shown}</bdi>
    </a>
  ) : (
    <span class={style} title={shown}>
      <bdi>{shown}</bdi>
    </span>
  );
}

/** A name with the virtual host that it is in, unless that is plain. However long they are, something of both is seen. */
export const InVhost = ({ vhost, children }: { vhost: string; children: ComponentChildren }) => (
  <span class="in-vhost">
    {children}
    {!chosenVhost.value && vhost !== '/' && (
      <span class="chip" title={visible(vhost)}>
        {shownName(vhost)}
      </span>
    )}
  </span>
);

export const QueueName = ({ vhost, name }: { vhost: string; name: string }) => (
  <Name text={name} href={queueLink(vhost, name)} />
);
export const ExchangeName = ({ vhost, name }: { vhost: string; name: string }) => (
  <Name text={name === '' ? 'Default exchange' : name} href={exchangeLink(vhost, name)} />
);

/** The time, a second at a time, for what gets older without any news. */
const now = signal(Date.now());
setInterval(() => {
  if (!document.hidden) now.value = Date.now();
}, 1_000);

/** How long ago, with the exact time in the title. */
export function Ago({ time }: { time: number }) {
  // A text of its own: nothing else is drawn anew when it changes.
  const text = useMemo(() => computed(() => span(now.value - time)), [time]);
  return (
    <time dateTime={new Date(time).toISOString()} title={moment(time)}>
      {text}
    </time>
  );
}

export const At = ({ time }: { time: number }) => (
  <time dateTime={new Date(time).toISOString()} title={moment(time)}>
    {Date.now() - time > 86_400_000 ? new Date(time).toLocaleString() : clock(time)}
  </time>
);

export const Bytes = ({ value }: { value: number | undefined }) => <>{bytes(value)}</>;

export function Segments<T extends string | number>({
  label,
  value,
  options,
  onChange,
}: {
  label: string;
  value: T;
  options: readonly (readonly [T, string])[];
  onChange: (value: T) => void;
}) {
  const name = useId();
  return (
    <fieldset class="segments">
      <legend class="hidden">{label}</legend>
      {options.map(([option, text]) => (
        <label key={option}>
          <input type="radio" name={name} checked={option === value} onChange={() => onChange(option)} />
          <span>{text}</span>
        </label>
      ))}
    </fieldset>
  );
}

export const RangeChoice = () => (
  <Segments
    label="Time that charts show"
    value={range.value}
    options={RANGES}
    onChange={(value) => (range.value = value)}
  />
);

const isPhone = matchMedia('(max-width: 640px)');

/** Charts above what a page is about; on a phone, or where they have a `summary`, they are opened when they are wanted. */
export const Charts = ({ summary, children }: { summary?: string; children: ComponentChildren }) => (
  <details class={summary ? 'more' : 'charts-above'} open={!isPhone.matches && !summary}>
    <summary>{summary ?? 'Charts'}</summary>
    <div class="charts">{children}</div>
  </details>
);

export function Tabs({
  tabs,
  current,
  address,
}: {
  tabs: [string, string, number?][];
  current: string;
  address: (tab: string) => string;
}) {
  return (
    <nav class="tabs" aria-label="Parts of this page">
      {tabs.map(([id, title, many]) => (
        <a key={id} href={address(id)} aria-current={id === current ? 'page' : undefined}>
          {title}
          {many !== undefined && <span class="count">{many.toLocaleString()}</span>}
        </a>
      ))}
    </nav>
  );
}

export function Field({
  label,
  hint,
  error,
  children,
}: {
  label: string;
  hint?: ComponentChildren;
  error?: string;
  children: (id: string, describedBy: string | undefined) => ComponentChildren;
}) {
  const id = useId();
  const note = hint || error ? `${id}-note` : undefined;
  return (
    <div class={`field ${error ? 'wrong' : ''}`}>
      <label for={id}>{label}</label>
      {children(id, note)}
      {(hint || error) && (
        <p id={note} class="hint">
          {error ?? hint}
        </p>
      )}
    </div>
  );
}

export function TextField({
  label,
  value,
  onInput,
  hint,
  error,
  ...rest
}: {
  label: string;
  value: string;
  onInput: (value: string) => void;
  hint?: ComponentChildren;
  error?: string;
  type?: 'text' | 'password';
  placeholder?: string;
  required?: boolean;
  autocomplete?: string;
  autofocus?: boolean;
  mono?: boolean;
  inputMode?: 'numeric';
  /** The id of a list of what could be typed. */
  list?: string;
}) {
  const { mono, autofocus, type, ...attributes } = rest;
  return (
    <Field label={label} hint={hint} error={error}>
      {(id, note) => (
        <input
          id={id}
          aria-describedby={note}
          aria-invalid={error ? true : undefined}
          class={mono ? 'mono' : undefined}
          // The types of attributes know no field that may be either.
          type={type as 'text'}
          value={value}
          spellcheck={false}
          ref={autofocus ? focusOnce : undefined}
          onInput={(event) => onInput(event.currentTarget.value)}
          {...attributes}
        />
      )}
    </Field>
  );
}

/** What is typed into a field of a whole number: the number, or why there is none. */
export function readWhole(text: string, least: number, otherwise?: number): { value?: number; error?: string } {
  if (text.trim() === '' && otherwise !== undefined) return { value: otherwise };
  const value = wholeNumber(text);
  if (value === undefined) return { error: `Not a whole number, such as ${count(1000)}.` };
  return value < least ? { error: `At least ${count(least)}.` } : { value };
}

export const focusOnce = (element: HTMLInputElement | null) => {
  if (element && !element.dataset.focused) {
    element.dataset.focused = 'yes';
    element.focus();
  }
};

export function Choice({
  label,
  value,
  options,
  onChange,
  hint,
}: {
  label: string;
  value: string;
  options: readonly (string | readonly [string, string])[];
  onChange: (value: string) => void;
  hint?: ComponentChildren;
}) {
  return (
    <Field label={label} hint={hint}>
      {(id, note) => (
        <select id={id} aria-describedby={note} value={value} onChange={(event) => onChange(event.currentTarget.value)}>
          {options.map((option) => {
            const [id, text] = typeof option === 'string' ? [option, option] : option;
            return (
              <option key={id} value={id}>
                {text}
              </option>
            );
          })}
        </select>
      )}
    </Field>
  );
}

export function Check({
  label,
  checked,
  onChange,
}: {
  label: ComponentChildren;
  checked: boolean;
  onChange: (checked: boolean) => void;
}) {
  return (
    <label class="check">
      <input type="checkbox" checked={checked} onChange={(event) => onChange(event.currentTarget.checked)} />
      <span>{label}</span>
    </label>
  );
}

/** Rows of a name and what it is. */
export function Facts({ rows }: { rows: [ComponentChildren, ComponentChildren][] }) {
  return (
    <dl class="facts">
      {rows.map(([name, value], at) => (
        // The rows are fixed: their place names them.
        <div key={at}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function Copy({ text, label = 'Copy' }: { text: string | (() => string); label?: string }) {
  const [state, setState] = useState('');
  const copy = async () => {
    const value = typeof text === 'string' ? text : text();
    setState((await copyText(value)) ? 'Copied' : 'The browser refused');
    setTimeout(() => setState(''), 1_500);
  };
  return (
    <button type="button" class="quiet small" onClick={copy} aria-live="polite">
      {state || label}
    </button>
  );
}

/** Into the clipboard; without HTTPS browsers have only the old way. */
async function copyText(text: string): Promise<boolean> {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    const area = document.createElement('textarea');
    area.value = text;
    (document.querySelector('dialog[open]') ?? document.body).append(area);
    area.select();
    const copied = document.execCommand('copy');
    area.remove();
    return copied;
  }
}

/** A value as JSON would have it, on one line. */
export const inline = (value: unknown): string => (typeof value === 'string' ? visible(value) : JSON.stringify(value));

export function Arguments({ value }: { value: Record<string, unknown> }) {
  const pairs = Object.entries(value);
  if (pairs.length === 0) return <span class="muted">none</span>;
  return (
    <span class="arguments">
      {pairs.map(([key, item]) => (
        <code key={key}>
          {visible(key)}: {inline(item)}
        </code>
      ))}
    </span>
  );
}

export { plural };
