// Requests to the management API. Addresses are relative to the page, so that a proxy may serve it below any path.

import { signal } from '@preact/signals';
import { visible } from './format';
import { groupBy } from './group';
import { parseExactly } from './json';
import { renewed } from './oauth';
import { type Session, session, signIn, signOut } from './session';

/** Why no node of the cluster leads, as the last answer said; null while one does. */
export const noLeader = signal<string | null>(null);

/** A request that was not carried out: what was tried, what the broker said, and what to do. */
export class ApiError extends Error {
  constructor(
    /** 0 when nobody answered. */
    readonly status: number,
    readonly tried: string,
    readonly said: string,
    /** The answer as it came, for those who know more of it. */
    readonly body?: unknown,
    /** It was never sent: the browser would have asked for something else. */
    readonly isShortened = false,
  ) {
    super(`${tried}: ${said}`);
  }

  get outcome(): string {
    return `${this.tried} did not work`;
  }

  get advice(): string {
    if (this.isShortened)
      return 'Browsers take “.” and “..” out of addresses. Use the command line: warren ctl, or curl --path-as-is.';
    if (this.status === 0) return 'Check that the broker runs and that this machine reaches it, then try again.';
    if (this.status === 401) {
      const who = session.value;
      const tags = who?.tags.join(', ') || 'none';
      return `You are ${who?.name ?? 'not signed in'} (tags: ${tags}). An administrator can grant what is missing on the page Access.`;
    }
    if (this.status === 404)
      return 'Check how the name is written, and the virtual host. What was there may also have been deleted meanwhile.';
    if (this.status === 503 && noLeader.peek() !== null)
      return 'That needs most of the nodes: start those that are away.';
    if (this.said.startsWith('nodedown')) return 'Only that node could answer this: start it again.';
    if (this.status === 503) return 'The broker is busy or at a limit. Try again in a moment.';
    return 'Change what the broker objects to, and try again.';
  }
}

/** A change of which nobody knows whether it was made. Made again, it may publish twice, or purge what came since. */
export class InDoubt extends ApiError {
  override message = `${this.outcome}: ${this.said}`;

  override get outcome(): string {
    return `${this.tried} may have taken effect`;
  }

  override get advice(): string {
    return 'It may also do so later. Once the broker answers as usual, look whether it has before you repeat it.';
  }
}

/** 502 and 504 are how a proxy says that it got no answer. */
export const isUnanswered = ({ status }: ApiError): boolean => [0, 502, 504].includes(status);
/** Whether the same request may well succeed in a while. */
export const isPassing = (error: unknown): boolean =>
  error instanceof ApiError && (isUnanswered(error) || error.status === 503);
export const leavesDoubt = (error: ApiError): boolean =>
  isUnanswered(error) || (error.status === 503 && (error.body as { error?: unknown } | null)?.error === 'in_doubt');

/** What can be done to the broker: the request, and the same as a command. */
export interface Action {
  /** As in "Purge jobs.created". */
  what: string;
  method: 'POST' | 'PUT' | 'DELETE';
  path: string;
  body?: unknown;
  headers?: Record<string, string>;
  /** The same with `warren ctl`, where it has commands for it: each with its arguments, one after the other. */
  cli?: string[][];
}

export const segment = (text: string): string => encodeURIComponent(text);

/** A path below `api/` with its names encoded. */
export function at(parts: TemplateStringsArray, ...names: (string | number)[]): string {
  return parts.reduce((path, part, index) => {
    const name = names[index - 1];
    // An answer that was not what it should be: better no request than one for “undefined”.
    if (name === undefined) throw new Error(`a name is missing behind ${path}`);
    return path + segment(String(name)) + part;
  });
}

export function query(parameters: Record<string, string | number | boolean | undefined>): string {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== '');
  return given.map(([key, value]) => `${key}=${encodeURIComponent(String(value))}`).join('&');
}

/** A text is JSON already. */
const textOf = (body: unknown): string => (typeof body === 'string' ? body : JSON.stringify(body));

function address(path: string): string {
  // Put together by hand: `new URL` takes names such as `..` for steps.
  return new URL('api/', document.baseURI).href + path;
}

/** Whether browsers can ask for something of this name: they read `.` and `..` as steps in a path, however they are encoded. */
export const isAskable = (name: string): boolean => name !== '.' && name !== '..';
const isWhole = (path: string): boolean => !/(^|\/)(\.|%2e){1,2}(\/|$)/i.test(path.split('?')[0] ?? '');

export interface Options {
  headers?: Record<string, string>;
  signal?: AbortSignal;
  /** Another login than that of the session. */
  as?: Session;
  tried?: string;
  /** It was refused once, and the login is another one now. */
  isRepeated?: boolean;
}

const hasToken = (who: Session | null) => who?.authorization.startsWith('Bearer ') ?? false;
const PASSWORD_REFUSED = 'The broker no longer accepts this login: the password may have changed.';
const TOKEN_REFUSED = 'The broker no longer accepts your token, and there is no other one. Sign in again to go on.';

/** Sends a request; the answer is as it came. Throws ApiError for all but success. */
export async function send(method: string, path: string, body?: unknown, options: Options = {}): Promise<Response> {
  const tried = options.tried ?? `${method} api/${path.split('?')[0]}`;
  if (!isWhole(path)) throw new ApiError(400, tried, 'not asked for: a name in the address is “.” or “..”', null, true);
  const who = options.as ?? session.value;
  const headers: Record<string, string> = { accept: 'application/json', ...options.headers };
  if (who) headers.authorization = who.authorization;
  if (body !== undefined) headers['content-type'] ??= 'application/json';
  let answer: Response;
  try {
    answer = await fetch(address(path), {
      method,
      headers,
      body: body === undefined ? undefined : textOf(body),
      signal: options.signal,
      // The browser is to ask for no password of its own.
      credentials: 'omit',
      cache: 'no-store',
    });
  } catch (error) {
    if (options.signal?.aborted) throw error;
    throw new ApiError(0, tried, 'no answer');
  }
  noLeader.value = answer.headers.get('x-warren-no-leader');
  if (answer.ok) return answer;
  const text = await answer.text().catch(() => '');
  const refusal = parsed(text);
  const said = sentence(refusal) ?? (text.slice(0, 300) || `${answer.status} ${answer.statusText}`);
  if (answer.status === 401 && who && !options.as && /^not.authorized$/i.test(said)) {
    // A machine that slept wakes up with a token that has ended.
    const goesOn = who === session.value ? await renewed().catch(unlessPassing) : session.value !== null;
    if (goesOn && !options.isRepeated) return send(method, path, body, { ...options, isRepeated: true });
    // A node without a leader may not have heard of the user, or of its password.
    if (who === session.value && noLeader.value === null) signOut(hasToken(who) ? TOKEN_REFUSED : PASSWORD_REFUSED);
  }
  throw new ApiError(answer.status, tried, said, refusal);
}

/** A login does not end because the provider is away for a moment. */
function unlessPassing(error: unknown): false {
  if (isPassing(error)) throw error;
  return false;
}

/** The time from one look at the tags to the next, at least. */
const TAGS_MS = 5_000;
let tagsAskedAt = 0;

/** Asks which tags the user has by now: pages offer and ask for what those allow. */
export async function lookAtTags(): Promise<void> {
  const who = session.value;
  if (!who || Date.now() - tagsAskedAt < TAGS_MS) return;
  tagsAskedAt = Date.now();
  try {
    const { tags } = await get<{ tags: string[] }>('whoami');
    if (who === session.value && tags.join() !== who.tags.join()) signIn({ ...who, tags });
  } catch (error) {
    const hasNone = error instanceof ApiError && error.status === 401 && /not management/i.test(error.said);
    if (hasNone && who === session.value) signOut(`${who.name} has none of the tags that open this page any more.`);
  }
}

export async function get<T>(path: string, options?: Options): Promise<T> {
  return (await send('GET', path, undefined, options)).json() as Promise<T>;
}

export async function post<T>(path: string, body: unknown, options?: Options): Promise<T> {
  const text = await (await send('POST', path, body, options)).text();
  return (text ? parseExactly(text) : null) as T;
}

export async function run(action: Action): Promise<unknown> {
  try {
    const answer = await send(action.method, action.path, action.body, { headers: action.headers, tried: action.what });
    const text = await answer.text().catch(() => Promise.reject(new ApiError(0, action.what, 'no whole answer')));
    return text ? JSON.parse(text) : null;
  } catch (error) {
    // Here and not by the method: previews are posted too, and change nothing.
    if (error instanceof ApiError && leavesDoubt(error))
      throw new InDoubt(error.status, error.tried, error.said, error.body);
    throw error;
  }
}

/** Throws if a list has the name: the request that adds a user, a virtual host or a policy also replaces one. */
export async function mustBeNew(noun: string, list: string, name: string): Promise<void> {
  const all = await get<{ name: string }[]>(`${list}?columns=name`, { tried: 'Looking whether the name is free' });
  if (all.some((other) => other.name === name))
    throw new Error(`The ${noun} ${visible(name)} exists already, and was left as it is. Choose another name.`);
}

function parsed(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** The broker's reason as a sentence: a text, or an array where RabbitMQ has a tuple. */
function sentence(refusal: unknown): string | undefined {
  if (typeof refusal !== 'object' || refusal === null) return undefined;
  const { reason, error, explanation } = refusal as { reason?: unknown; error?: unknown; explanation?: unknown };
  const told = explanation ?? reason ?? error;
  if (Array.isArray(told) && told.every((part) => typeof part === 'string'))
    return told.map((part) => part.replaceAll('_', ' ')).join(': ');
  return typeof told === 'string' ? told.replace(/\s+/g, ' ').trim() : JSON.stringify(told);
}

const quoted = (text: string) => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** Words of a command that are no options, whatever they begin with. */
export const words = (...given: string[]): string[] =>
  given.some((word) => word.startsWith('-')) ? ['--', ...given] : given;

/** The option for arguments, where there are any. */
export const argumentsOption = (given: Record<string, unknown>): string[] =>
  Object.keys(given).length > 0 ? ['--arguments', JSON.stringify(given)] : [];

/** Commands in one line to a shell: it reads all of them first, so that none is taken for what another one asks. */
const inTurn = (commands: string[]): string => commands.join(' &&\n');

/** Text in an address that stands between double quotes in a shell. */
const inQuotes = (text: string) =>
  text.replace(/[!'()*$`"]/g, (character) => `%${character.charCodeAt(0).toString(16).toUpperCase()}`);

/** The broker of this page as `warren ctl` is told of it. The password is not in the command; without it the shell says how to set it. */
function target(): string {
  const { protocol, host, pathname } = new URL('.', document.baseURI);
  const who = inQuotes(encodeURIComponent(session.value?.name ?? 'guest'));
  const secret = hasToken(session.value) ? 'TOKEN' : 'PASSWORD';
  return `--uri "${protocol}//${who}:\${${secret}:?set it with: read -rs ${secret}}@${host}${inQuotes(pathname.replace(/\/$/, ''))}"`;
}

/** Commands of `warren ctl`, each with its arguments. */
export const ctl = (...commands: string[][]): string =>
  inTurn(commands.map((command) => ['warren ctl', target(), ...command.map(quoted)].join(' ')));

/** The beginning of a command that logs in as the user does. */
export const curl = (): string =>
  hasToken(session.value) ? 'curl --oauth2-bearer "$TOKEN"' : `curl -u ${quoted(session.value?.name ?? 'guest')}`;

export function asCurl(...actions: Action[]): string {
  // What differs in its address alone is one command, which asks for the password once.
  const alike = groupBy(actions, (action) => {
    const words = ['-X', action.method];
    if (!isWhole(action.path)) words.unshift('--path-as-is');
    for (const [name, value] of Object.entries(action.headers ?? {})) words.push('-H', `${name}: ${value}`);
    if (action.body !== undefined)
      words.push('-H', 'content-type: application/json', '--data-binary', textOf(action.body));
    return words.map(quoted).join(' ');
  });
  const commands = [...alike].map(([options, same]) =>
    [curl(), options, ...same.map((action) => quoted(address(action.path)))].join(' '),
  );
  return inTurn(commands);
}
