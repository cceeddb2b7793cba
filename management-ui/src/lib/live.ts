// What is on the screen, as it changes: one stream for all of it, or requests every few seconds where the broker has no
// stream. Nothing is asked for while the tab is hidden. While the broker is gone, what was last seen stays.

import { batch, effect, type Signal, signal } from '@preact/signals';
import { useEffect, useRef } from 'preact/hooks';
import { ApiError, get, isPassing, isUnanswered, lookAtTags, noLeader, query, send } from './api';
import { forgetEvents, hear, resumeAt } from './events';
import { may, session } from './session';
import { hold } from './streams';

interface Entry {
  path: string;
  data: Signal<unknown>;
  error: Signal<ApiError | undefined>;
  /** When the data came; 0 before that. */
  at: number;
  /** Characters of the data. */
  size: number;
  users: number;
  /** No stream takes it. */
  isTooLong?: boolean;
}

/** What a part of a page sees of its data. */
export interface Live<T> {
  data: T | undefined;
  error: ApiError | undefined;
  /** The data is of another question than the one that is being asked: an answer is on its way. */
  isFormer: boolean;
}

export type Link = { state: 'live' } | { state: 'paused' } | { state: 'lost'; retryAt: number };

export const connection = signal<Link>({ state: 'live' });
export const isPaused = signal(false);
/** When anything was last heard. */
export const heardAt = signal(0);

/** Topics that one stream has, with one for the broker's events. */
const TOPICS_MAX = 8;
const POLL_MS = 2_000;
const POLL_MAX_MS = 15_000;
/** After a stream was refused for a reason that may pass. */
const STREAM_AGAIN_MS = 60_000;
/** Entries that nobody looks at any more, kept for those who come back. */
const KEPT_MAX = 60;
const RETRIES_MS = [1_000, 2_000, 3_000, 5_000];
/** So long a stream may take to begin: a node of a cluster keeps whoever asks it waiting while none leads. */
const BEGIN_MS = 5_000;
/** A stream that says nothing for so long is dead: the broker says something every five seconds. */
const SILENCE_MS = 15_000;

const entries = new Map<string, Entry>();
let running: AbortController | undefined;
let failures = 0;
/** When a stream may be tried again: never on a broker that has none. */
let streamFrom = 0;
let scheduled: ReturnType<typeof setTimeout> | undefined;

function entryOf(path: string): Entry {
  let entry = entries.get(path);
  if (!entry) {
    entry = { path, data: signal(undefined), error: signal(undefined), at: 0, size: 0, users: 0 };
    entries.set(path, entry);
    for (const [key, other] of entries) {
      if (entries.size <= KEPT_MAX) break;
      if (other.users === 0 && other !== entry) entries.delete(key);
    }
  }
  return entry;
}

function arrived(entry: Entry, data: unknown): void {
  entry.at = Date.now();
  heardAt.value = entry.at;
  entry.error.value = undefined;
  const text = JSON.stringify(data);
  entry.size = text.length;
  // If it says the same, nothing needs to be drawn.
  if (JSON.stringify(entry.data.peek()) !== text) entry.data.value = data;
}

async function fetchOne(entry: Entry, signal?: AbortSignal): Promise<void> {
  try {
    arrived(entry, await get(entry.path, { signal }));
  } catch (error) {
    if (!(error instanceof ApiError)) return;
    if (isUnanswered(error)) throw error;
    refused(entry, error);
  }
}

function refused(entry: Entry, error: ApiError): void {
  entry.error.value = error;
  if (error.status === 401) void lookAtTags();
}

const shown = (): Entry[] => [...entries.values()].filter((entry) => entry.users > 0);

/** Begins anew with what is on the screen now. */
function restart(delay = 150): void {
  clearTimeout(scheduled);
  scheduled = setTimeout(() => {
    running?.abort();
    running = undefined;
    if (!session.value || document.hidden || isPaused.value) return;
    running = new AbortController();
    void follow(running.signal);
  }, delay);
}

async function follow(signal: AbortSignal): Promise<void> {
  try {
    // The stream sends only what has changed: if it has no place for all, the small ones are asked for again and again.
    const all = shown().sort((a, b) => b.size - a.size);
    if (all.length === 0) return;
    const most = may.administrate.value ? TOPICS_MAX - 1 : TOPICS_MAX;
    const streamed = all.filter((entry) => !entry.isTooLong).slice(0, most);
    if (Date.now() >= streamFrom && streamed.length > 0) {
      const rest = all.filter((entry) => !streamed.includes(entry));
      await Promise.race([stream(streamed, signal), ...(rest.length ? [poll(rest, signal)] : [])]);
    } else {
      await poll(all, signal, streamed.length > 0 ? streamFrom : undefined);
    }
  } catch {
    // Told below.
  }
  if (signal.aborted) return;
  const wait = RETRIES_MS[Math.min(failures, RETRIES_MS.length - 1)] ?? 1_000;
  failures += 1;
  if (failures > 1) connection.value = { state: 'lost', retryAt: Date.now() + wait };
  restart(failures > 1 ? wait : 0);
}

function connected(): void {
  failures = 0;
  if (connection.peek().state !== 'live') connection.value = { state: 'live' };
}

/** `until` is when a stream may be tried again. */
async function poll(some: Entry[], signal: AbortSignal, until = Number.POSITIVE_INFINITY): Promise<void> {
  while (!signal.aborted && Date.now() < until) {
    const begun = performance.now();
    for (const entry of some) await fetchOne(entry, signal);
    if (signal.aborted) return;
    if (noLeader.peek() === null && shown().every((entry) => isPassing(entry.error.peek())))
      throw new Error('nothing is answered');
    connected();
    // A broker that needs long for an answer is asked less often.
    const pause = Math.min(POLL_MAX_MS, Math.max(POLL_MS, (performance.now() - begun) * 20));
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

interface Batch {
  topics: Record<string, unknown>;
  failed: Record<string, { status: number; reason: string }>;
  events: Record<string, unknown>[];
  missed_events: number;
}

/** One answer for all topics, for as long as other windows do not need its connection more. */
async function stream(some: Entry[], signal: AbortSignal): Promise<void> {
  const own = new AbortController();
  signal.addEventListener('abort', () => own.abort(), { once: true });
  hold('topics', own.signal, () => own.abort());
  try {
    await read(some, own.signal);
  } catch (error) {
    if (!own.signal.aborted) throw error;
  } finally {
    const gaveWay = own.signal.aborted && !signal.aborted;
    own.abort();
    if (gaveWay) await poll(some, signal);
  }
}

async function read(some: Entry[], signal: AbortSignal): Promise<void> {
  const topics = some.map((entry) => query({ topic: entry.path }));
  // What happened while another stream was begun is told as well.
  if (may.administrate.value) topics.push(query({ topic: 'events', last_event_id: resumeAt(some.length) }));
  let answer: Response;
  try {
    const options = { headers: { accept: '*/*' }, signal };
    answer = await within(BEGIN_MS, send('GET', `events/stream?${topics.join('&')}`, undefined, options));
  } catch (error) {
    if (error instanceof ApiError && !isUnanswered(error)) {
      // None here, or too many at once: ask for each thing instead.
      streamFrom = [401, 503].includes(error.status) ? Date.now() + STREAM_AGAIN_MS : Number.POSITIVE_INFINITY;
      if (error.status === 401) void lookAtTags();
      return poll(some, signal, streamFrom);
    }
    throw error;
  }
  const reader = answer.body?.pipeThrough(new TextDecoderStream()).getReader();
  if (!reader) return;
  let rest = '';
  while (!signal.aborted) {
    const { value, done } = await within(SILENCE_MS, reader.read());
    if (done) return;
    const events = (rest + value).split('\n\n');
    rest = events.pop() ?? '';
    for (const event of events) {
      const lines = event.split('\n');
      const id = lines.find((line) => line.startsWith('id:'))?.slice(3) ?? '';
      const data = lines.filter((line) => line.startsWith('data:')).map((line) => line.slice(5));
      if (data.length) take(id, JSON.parse(data.join('\n')) as Batch);
    }
    connected();
  }
}

function within<T>(time: number, promise: Promise<T>): Promise<T> {
  let timer: ReturnType<typeof setTimeout>;
  const silence = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(new Error('the stream is silent')), time);
  });
  return Promise.race([promise, silence]).finally(() => clearTimeout(timer));
}

function take(id: string, { topics, failed, events, missed_events }: Batch): void {
  batch(() => {
    heardAt.value = Date.now();
    if (may.administrate.value) hear(id, events ?? [], missed_events ?? 0);
    for (const [path, data] of Object.entries(topics ?? {})) {
      const entry = entries.get(path);
      if (entry) arrived(entry, data);
    }
    for (const [path, { status, reason }] of Object.entries(failed ?? {})) {
      const entry = entries.get(path);
      if (entry && status === 413) {
        entry.isTooLong = true;
        restart(0);
      } else if (entry) refused(entry, new ApiError(status, `GET api/${path.split('?')[0]}`, reason));
    }
  });
}

/** Grows with every change that is known of, for what is not kept up to date by itself. */
export const changes = signal(0);

/** Asks again now, for instance after a change. */
export function refresh(prefix = ''): void {
  if (prefix === '') changes.value += 1;
  for (const entry of shown()) {
    if (entry.path.startsWith(prefix)) void fetchOne(entry).catch(() => {});
  }
}

function subscribe(path: string): () => void {
  const entry = entryOf(path);
  entry.users += 1;
  if (entry.users === 1) {
    if (!isPaused.peek() || entry.at === 0) void fetchOne(entry).then(connected, () => restart());
    restart();
  }
  return () => {
    entry.users -= 1;
    if (entry.users === 0) restart();
  };
}

/** The answer to a path below `api/`, kept up to date while the caller is on the screen. Null asks for nothing. */
export function useLive<T>(path: string | null): Live<T> {
  useEffect(() => (path === null ? undefined : subscribe(path)), [path]);
  const former = useRef<unknown>(undefined);
  if (path === null) return { data: undefined, error: undefined, isFormer: false };
  const entry = entryOf(path);
  const data = entry.data.value;
  if (data !== undefined) former.current = data;
  const error = entry.error.value;
  return {
    data: (data ?? (error ? undefined : former.current)) as T | undefined,
    error,
    isFormer: data === undefined && former.current !== undefined,
  };
}

/** Two answers of which neither says enough alone: there when both are. */
export function both<A, B>(a: Live<A>, b: Live<B>): Live<[A, B]> {
  const isThere = a.data !== undefined && b.data !== undefined;
  return {
    data: isThere ? ([a.data, b.data] as [A, B]) : undefined,
    error: a.error ?? b.error,
    isFormer: a.isFormer || b.isFormer,
  };
}

export function startLive(): void {
  document.addEventListener('visibilitychange', () => restart(0));
  addEventListener('online', () => restart(0));
  effect(() => {
    if (isPaused.value) connection.value = { state: 'paused' };
    else if (connection.peek().state === 'paused') connection.value = { state: 'live' };
    restart(0);
  });
  effect(() => {
    streamFrom = 0;
    if (session.value) return restart(0);
    // Nobody may see what another user saw.
    entries.clear();
    forgetEvents();
    running?.abort();
  });
}

/** Tries again without waiting. */
export const retryNow = (): void => restart(0);
