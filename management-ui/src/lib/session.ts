// Who is signed in. The login is kept for this tab alone, and only until nobody has touched the page for a while.

import { computed, signal } from '@preact/signals';

export interface Session {
  name: string;
  tags: string[];
  /** The value of the header that proves it. */
  authorization: string;
  /** What it is renewed and ended with, after a login with OAuth 2. */
  tokens?: Tokens;
}

export interface Tokens {
  /** The resource server that the login is for. */
  server: string;
  /** Random; the same in a copy of this tab, and known to no other. */
  login: string;
  refresh: string | null;
  id: string | null;
  /** When the token ends and when it is to be renewed, where that is known. */
  ends: number | null;
  renewAt: number | null;
}

/** One host may serve several brokers below their paths, and none is to be sent the login of another. */
export const ownKey = (name: string): string => name + new URL('.', document.baseURI).pathname.slice(0, -1);

const KEY = ownKey('warren.session');
const IDLE_KEY = 'warren.sign-out-after';
/** Minutes without a touch after which the login is forgotten, unless the user chose others. */
const IDLE_DEFAULT = 8 * 60;

export const session = signal<Session | null>(restored());
/** Why the sign-in page is shown, where that is not plain. */
export const signedOutBecause = signal('');
export const idleMinutes = signal(Number(localStorage.getItem(IDLE_KEY) ?? IDLE_DEFAULT));

const has = (...tags: string[]) => session.value?.tags.some((tag) => tags.includes(tag)) ?? false;

/** What the tags of the user allow, as the API has it. */
export const may = {
  administrate: computed(() => has('administrator')),
  monitor: computed(() => has('administrator', 'monitoring')),
  setPolicies: computed(() => has('administrator', 'policymaker')),
};

interface Kept extends Session {
  touched: number;
}

function restored(): Session | null {
  try {
    const kept = JSON.parse(sessionStorage.getItem(KEY) ?? 'null') as Kept | null;
    const minutes = Number(localStorage.getItem(IDLE_KEY) ?? IDLE_DEFAULT);
    if (!kept || (minutes > 0 && Date.now() - kept.touched > minutes * 60_000)) return null;
    return { name: kept.name, tags: kept.tags, authorization: kept.authorization, tokens: kept.tokens };
  } catch {
    return null;
  }
}

function keep(): void {
  if (session.value) sessionStorage.setItem(KEY, JSON.stringify({ ...session.value, touched: Date.now() }));
}

export function signIn(next: Session): void {
  session.value = next;
  signedOutBecause.value = '';
  keep();
}

export function signOut(because = ''): void {
  sessionStorage.removeItem(KEY);
  signedOutBecause.value = because;
  session.value = null;
}

export function signOutAfter(minutes: number): void {
  idleMinutes.value = minutes;
  localStorage.setItem(IDLE_KEY, String(minutes));
}

/** Looks every half minute whether anybody is still there. */
export function watchIdleness(): void {
  let touched = Date.now();
  for (const event of ['pointerdown', 'keydown', 'wheel']) {
    addEventListener(event, () => (touched = Date.now()), { passive: true });
  }
  setInterval(() => {
    const minutes = idleMinutes.value;
    if (!session.value || minutes === 0) return;
    if (Date.now() - touched > minutes * 60_000) signOut(`Signed out after ${minutes} minutes without a touch.`);
    else if (Date.now() - touched < 30_000) keep();
  }, 30_000);
}

/** HTTP Basic, for names and passwords in any script. */
export function basic(name: string, password: string): string {
  const bytes = new TextEncoder().encode(`${name}:${password}`);
  return `Basic ${btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''))}`;
}
