// Waiting for what is not on a page. For what is on one, locators wait by themselves.

import assert from 'node:assert/strict';
import { setTimeout as pause } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { api } from '../shop.js';

const WAIT_MS = 30_000;

/** Waits until `read` gives what is wanted. Fails with what it gave last. */
export async function becomes(read, wanted, message) {
  const end = Date.now() + WAIT_MS;
  let found = await read();
  while (!isDeepStrictEqual(found, wanted) && Date.now() < end) {
    await pause(50);
    found = await read();
  }
  assert.deepEqual(found, wanted, message);
}

/**
 * Waits until a queue of the virtual host `/` has so many messages. Nothing tells a client when what it rejected has become a
 * dead letter, and a page looks into a queue only once.
 */
export const holds = (port, queue, messages) =>
  becomes(async () => (await api(port, 'GET', `queues/%2F/${encodeURIComponent(queue)}`)).messages, messages);
