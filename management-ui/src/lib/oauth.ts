// Signing in with OAuth 2: authorization code with PKCE. The broker asks the provider for tokens; this page sends people there,
// checks that the answer is to its own question, and has the tokens renewed while somebody is signed in.

import { effect, signal } from '@preact/signals';
import { ApiError, get, isPassing, leavesDoubt, post } from './api';
import { ownKey, type Session, session, signedOutBecause, signIn, signOut, type Tokens } from './session';

/** How people may log in, as `GET api/auth` tells it. */
export interface AuthSettings {
  oauth_enabled: boolean;
  oauth_disable_basic_auth?: boolean;
  oauth_resource_servers?: Record<string, ResourceServer>;
}

export interface ResourceServer {
  id: string;
  label?: string;
  oauth_provider_url: string;
  oauth_initiated_logon_type?: 'idp_initiated';
}

/** A sign-in that has left for the provider. */
interface Pending {
  server: string;
  provider: string;
  state: string;
  nonce: string;
  verifier: string;
  /** Where the user was. */
  hash: string;
}

interface Answer {
  access_token: string;
  refresh_token: string | null;
  id_token: string | null;
  /** Seconds. */
  expires_in: number | null;
}

interface Destination {
  address: string | null;
  parameters: Record<string, string>;
}

const KEY = ownKey('warren.sign-in');
const RETRY_MS = 5_000;
/** Renewal begins so long before the end, or when a fifth of the time is left. */
const MARGIN_MS = 60_000;
/** How long copies of a tab are given to hear of new tokens, before one of them may ask for some. */
const SHARING_MS = 200;

/** Why the last sign-in failed. */
export const failure = signal<Error | undefined>(undefined);
/** Somebody has come back from the provider, and the broker is being asked. */
export const isFinishing = signal(false);
/** The provider knows somebody whom the broker refused, or who wanted to leave: it is to ask who is there. */
let asksWho = false;

// 256 bits. Pages without https have no more of Web Crypto than this.
const random = () => base64url(crypto.getRandomValues(new Uint8Array(32)));
const base64url = (bytes: Uint8Array) =>
  btoa(String.fromCharCode(...bytes))
    .replaceAll('+', '-')
    .replaceAll('/', '_')
    .replaceAll('=', '');

const here = (path: string) => new URL(path, document.baseURI).href;
/** The address that providers know from RabbitMQ's page. */
const callback = () => here('js/oidc-oauth/login-callback.html');

function leaveFor({ address, parameters }: Destination): void {
  if (!address) return;
  const url = new URL(address);
  for (const [name, value] of Object.entries(parameters)) url.searchParams.set(name, value);
  location.assign(url);
}

/** Sends the user to the provider. */
export async function beginSignIn(server: ResourceServer): Promise<void> {
  if (server.oauth_initiated_logon_type === 'idp_initiated') return location.assign(server.oauth_provider_url);
  const pending: Pending = {
    server: server.id,
    provider: server.oauth_provider_url,
    state: random(),
    nonce: random(),
    verifier: random(),
    hash: location.hash,
  };
  const question = {
    resource_server: server.id,
    redirect_uri: callback(),
    state: pending.state,
    nonce: pending.nonce,
    code_verifier: pending.verifier,
    ...(asksWho ? { prompt: 'login' } : {}),
  };
  const destination = await asked<Destination>('auth/authorization', question, pending.provider);
  sessionStorage.setItem(KEY, JSON.stringify(pending));
  leaveFor(destination);
}

/** What the broker hears of the provider. Its refusals are the provider's. */
async function asked<T>(path: string, question: object, provider: string): Promise<T> {
  try {
    return await post<T>(path, question, { tried: 'Signing in' });
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    if (error.status === 400) throw new Error(`${provider} did not sign you in: ${error.said}.`);
    if (leavesDoubt(error)) throw new Error('The broker was gone for a moment. Sign in once more.');
    if (error.status === 503) throw new Error(`${provider} cannot sign you in now: ${error.said}.`);
    throw error;
  }
}

function takePending(): Pending | null {
  const text = sessionStorage.getItem(KEY);
  sessionStorage.removeItem(KEY);
  return text ? (JSON.parse(text) as Pending) : null;
}

/** Signs in whom the provider has sent back, or a portal has sent here. */
export async function finishSignIn(): Promise<void> {
  const said = new URLSearchParams(location.search);
  const sent = document.querySelector<HTMLMetaElement>('meta[name=access-token]');
  if (!sent && !said.has('code') && !said.has('error')) return;
  const pending = takePending();
  // Neither the code nor a token is to be seen, or sent again by a reload.
  history.replaceState(null, '', new URL('./', location.href).pathname);
  isFinishing.value = true;
  try {
    signIn(sent ? await sessionOf(sent.content) : await exchanged(said, pending));
    failure.value = undefined;
    if (pending?.hash) location.hash = pending.hash;
  } catch (error) {
    failure.value = error as Error;
  } finally {
    sent?.remove();
    isFinishing.value = false;
  }
}

async function exchanged(said: URLSearchParams, pending: Pending | null): Promise<Session> {
  if (!pending || said.get('state') !== pending.state) {
    throw new Error('What came back is not the answer to a sign-in that this tab has begun. Begin it again.');
  }
  const error = said.get('error');
  if (error) {
    const described = said.get('error_description');
    const reason = error === 'access_denied' ? 'access was denied' : error;
    throw new Error(`${pending.provider} did not sign you in: ${reason}${described ? ` (${described})` : ''}.`);
  }
  const question = {
    resource_server: pending.server,
    code: said.get('code'),
    redirect_uri: callback(),
    code_verifier: pending.verifier,
    nonce: pending.nonce,
    ...(said.has('iss') ? { iss: said.get('iss') } : {}),
  };
  const answer = await asked<Answer>('auth/token', question, pending.provider);
  return sessionOf(answer.access_token, tokensOf(pending.server, answer));
}

function tokensOf(server: string, answer: Answer, former?: Tokens): Tokens {
  const lifetime = answer.expires_in === null ? Number.POSITIVE_INFINITY : answer.expires_in * 1000;
  const ends = Date.now() + lifetime;
  return {
    server,
    login: former?.login ?? random(),
    refresh: answer.refresh_token ?? former?.refresh ?? null,
    id: answer.id_token ?? former?.id ?? null,
    ends: Number.isFinite(ends) ? ends : null,
    renewAt: Number.isFinite(ends) ? ends - Math.min(MARGIN_MS, lifetime / 5) : null,
  };
}

/** The session of a token, once the broker has said whose it is. */
async function sessionOf(token: string, tokens?: Tokens): Promise<Session> {
  const login: Session = { name: '', tags: [], authorization: `Bearer ${token}`, tokens };
  try {
    const who = await get<{ name: string; tags: string[] }>('whoami', { as: login, tried: 'Signing in' });
    return { ...login, name: who.name, tags: who.tags };
  } catch (error) {
    if (!(error instanceof ApiError) || error.status !== 401) throw error;
    asksWho = true;
    if (/not management/i.test(error.said)) {
      throw new Error(
        'The provider has signed you in, but your token has none of the tags that open this page. It needs a scope such as rabbitmq.tag:management.',
      );
    }
    throw new Error(
      'The provider has signed you in, but the broker refuses its token. The broker’s log says why: often the audience or the issuer is not the one of [oauth2].',
    );
  }
}

// Renewal ------------------------------------------------------------------------------------------------------------

let renewing: Promise<boolean> | undefined;

/** Has the tokens of the session renewed, once for all who ask meanwhile. Whether the session goes on with others. */
export function renewed(): Promise<boolean> {
  renewing ??= renewInTurn().finally(() => {
    renewing = undefined;
  });
  return renewing;
}

/** A tab that was copied has the same refresh token, which may be good for one renewal: whichever has that done tells the others. */
let copies: BroadcastChannel | undefined;

function hearCopies(login: string | undefined): void {
  if (copies?.name === login) return;
  copies?.close();
  copies = login ? new BroadcastChannel(login) : undefined;
  if (copies) copies.onmessage = ({ data }) => signIn(data as Session);
}

async function renewInTurn(): Promise<boolean> {
  const tokens = session.value?.tokens;
  if (!tokens?.refresh) return false;
  // Pages without https have no locks.
  if (!navigator.locks) return renew(tokens);
  return new Promise((resolve, reject) => {
    void navigator.locks.request(KEY, async () => {
      if (session.value?.tokens !== tokens) return resolve(session.value !== null);
      await renew(tokens).then(resolve, reject);
      await new Promise((shared) => setTimeout(shared, SHARING_MS));
    });
  });
}

async function renew(tokens: Tokens): Promise<boolean> {
  const question = { resource_server: tokens.server, refresh_token: tokens.refresh };
  const answer = await post<Answer>('auth/token', question);
  const next = await sessionOf(answer.access_token, tokensOf(tokens.server, answer, tokens));
  // Somebody may have signed out in the meantime.
  if (session.value?.tokens?.login !== tokens.login) return false;
  signIn(next);
  copies?.postMessage(next);
  return true;
}

/** Renews the tokens before they end, for as long as somebody is signed in. */
export function watchTokens(): void {
  let timer: ReturnType<typeof setTimeout> | undefined;
  const check = async () => {
    const former = session.value;
    const tokens = former?.tokens;
    if (!former || !tokens?.ends) return;
    const error = await renewed().then(
      () => undefined,
      (error: Error) => error,
    );
    if (session.value !== former) return;
    const status = error instanceof ApiError ? error.status : undefined;
    // A machine that wakes up has no network yet, and a provider may be away: only its answer says that there is no way on.
    if (Date.now() >= tokens.ends && !isPassing(error)) {
      signOut(`Your login has ended${error ? `, and was not renewed: ${said(error)}` : ''}. Sign in again to go on.`);
    } else if (status === 400) {
      // The provider wants to see the user again: what there is holds until its end.
      signIn({ ...former, tokens: { ...tokens, refresh: null } });
    } else {
      timer = setTimeout(check, RETRY_MS);
    }
  };
  effect(() => {
    clearTimeout(timer);
    const tokens = session.value?.tokens;
    hearCopies(tokens?.login);
    const at = tokens?.refresh ? tokens.renewAt : tokens?.ends;
    // Longer times do not fit: 24 days.
    if (at) timer = setTimeout(check, Math.min(Math.max(0, at - Date.now()), 2 ** 31 - 1));
  });
}

const said = (error: Error) => (error instanceof ApiError ? error.said : error.message);

/** Signs out here and, where it says how, at the provider. */
export async function leave(): Promise<void> {
  const tokens = session.value?.tokens;
  signOut();
  if (!tokens) return;
  asksWho = true;
  const question = {
    resource_server: tokens.server,
    redirect_uri: here('./'),
    ...(tokens.id ? { id_token: tokens.id } : {}),
    ...(tokens.refresh ? { refresh_token: tokens.refresh } : {}),
  };
  try {
    const destination = await post<Destination>('auth/logout', question);
    if (destination.address) return leaveFor(destination);
    signedOutBecause.value = 'You are signed out here. The provider may still know you.';
  } catch {
    signedOutBecause.value = 'You are signed out here. The provider did not answer, and may still know you.';
  }
}
