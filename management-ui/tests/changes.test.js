// A change hits what the user saw and meant, once, and the page says no more of it than it knows.

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import amqp from 'amqplib';
import { api } from './shop.js';
import { Broker } from './support/broker.js';
import { launch, visit } from './support/browser.js';
import { holds } from './support/wait.js';

let broker;
let browser;
let connection;
let channel;
before(async () => {
  broker = await Broker.start();
  browser = await launch();
  connection = await amqp.connect(`amqp://guest:guest@127.0.0.1:${broker.amqp}`);
  channel = await connection.createChannel();
});
after(async () => {
  await connection?.close();
  await browser?.close();
  await broker?.remove();
});

const call = (...request) => api(broker.http, ...request);

async function declare(...names) {
  for (const name of names) await channel.assertQueue(name, { durable: false });
}

async function fill(queue, messages, options) {
  for (let n = 0; n < messages; n += 1) channel.sendToQueue(queue, Buffer.from('x'), options);
  await holds(broker.http, queue, messages);
}

async function open(address, options) {
  const visited = await visit(browser, broker.url, options);
  await visited.to(address);
  const { page } = visited;
  const dialog = page.getByRole('dialog');
  return {
    ...visited,
    dialog,
    press: (name, within = page) => within.getByRole('button', { name, exact: true }).first().click(),
    tick: (key, ...modifiers) => page.getByLabel(`Tick ${key}`, { exact: true }).click({ modifiers }),
    async tickAll(number) {
      await page.getByRole('button', { name: `Tick all ${number}` }).click();
      await page.getByText(`${number} ticked`).waitFor();
    },
  };
}

const keys = (page, boxes) =>
  page.locator(boxes).evaluateAll((all) => all.map((box) => box.ariaLabel.replace('Tick //', '')));

test('ticks go with the virtual host and the filter, and the question names virtual hosts', async () => {
  for (const vhost of ['live', 'trial']) {
    await call('PUT', `vhosts/${vhost}`, {});
    await call('PUT', `queues/${vhost}/twin`, {});
  }
  const { page, dialog, press, tick, tickAll, close } = await open('queues?find=twin');
  await tick('live/twin');
  await page.getByRole('combobox', { name: 'Virtual host' }).selectOption('trial');
  await page.getByText('None ticked').waitFor();
  await tick('trial/twin');
  await page.getByPlaceholder(/^Filter/).fill('twi');
  await page.getByText('None ticked').waitFor();
  await page.getByRole('combobox', { name: 'Virtual host' }).selectOption('');
  await tickAll(2);
  await press('Delete');
  await dialog.getByText('in 2 virtual hosts: live, trial').waitFor();
  await dialog.getByText('twin in live: 0 messages').waitFor();
  await close();
});

test('ticked queues are counted when the question is asked', async () => {
  await declare('grown.1', 'grown.2');
  const { dialog, press, tickAll, close } = await open('queues?find=grown.');
  await tickAll(2);
  await fill('grown.1', 1_000);
  await channel.deleteQueue('grown.2');
  await press('Purge');
  assert.match(await dialog.innerText(), /1,000 messages in all.*no longer there: 1 queue.*Type purge to confirm/s);
  await close();
});

test('another try leaves out what has worked', async () => {
  await declare('part.1', 'part.2');
  const { page, dialog, press, tickAll, close } = await open('queues?find=part.', { isRefused: true });
  await page.route('**/part.2/contents', (route) => route.fulfill({ status: 503, json: { error: 'busy' } }), {
    times: 1,
  });
  await tickAll(2);
  await press('Purge');
  await press('Purge 2 queues');
  await dialog.getByText('Purging part.2 did not work').waitFor();
  for (const name of ['part.1', 'part.2']) await fill(name, 1);
  await dialog.locator('button.danger').click();
  await page.getByText('Purged 2 queues').waitFor();
  assert.equal((await channel.checkQueue('part.1')).messageCount, 1);
  assert.equal((await channel.checkQueue('part.2')).messageCount, 0);
  await close();
});

test('what is cancelled says how far it came, and leaves the next question open', async () => {
  await declare('halt.1', 'halt.2');
  const { page, dialog, press, tickAll, close } = await open('queues?find=halt.');
  let hold;
  const held = new Promise((resolve) => (hold = resolve));
  await page.route('**/halt.1/contents', hold);
  await tickAll(2);
  await press('Purge');
  await press('Purge 2 queues');
  await press('Cancel');
  await press('Delete');
  await dialog.getByText('Delete 2 queues?').waitFor();
  await (await held).continue();
  assert.equal(await page.locator('.notice span').innerText(), 'Stopped: 1 of 2 done.');
  assert.ok(await dialog.isVisible());
  await close();
});

test('while rows keep their places, each is there once and a range is what is seen', async () => {
  await declare('held.b', 'held.c', 'held.d');
  const { page, tick, close } = await open('queues?find=held.');
  await tick('//held.b');
  await declare('held.a');
  await page.getByText('Tick all 4').waitFor();
  await tick('//held.c', 'Shift');
  await page.getByText('2 ticked').waitFor();
  assert.deepEqual(
    { shown: await keys(page, '.tick input'), ticked: await keys(page, '.ticked input') },
    { shown: ['held.b', 'held.c', 'held.d', 'held.a'], ticked: ['held.b', 'held.c'] },
  );
  await close();
});

test('a range over many pages is ticked unless its ends have moved', async () => {
  await declare(...Array.from({ length: 250 }, (_, n) => `far.${100 + n}`));
  const { page, tick, close } = await open('queues?find=far.');
  const scroll = (top) => page.locator('#main').evaluate((main, top) => main.scrollTo(0, top), top);
  await tick('//far.101');
  await scroll(20_000);
  await tick('//far.348', 'Shift');
  await page.getByText('248 ticked').waitFor();
  await channel.deleteQueue('far.200');
  await scroll(0);
  await tick('//far.100', 'Shift');
  await page.getByText('The order has changed').waitFor();
  assert.equal(await page.getByLabel('Tick //far.100').isChecked(), false);
  await close();
});

test('adding replaces no user, virtual host or policy, nor does another name for a policy', async () => {
  const policy = { pattern: '^none$', 'apply-to': 'queues', definition: { 'max-length': 5 } };
  const there = {
    'users/taken': { password: 'first', tags: 'monitoring' },
    'vhosts/taken': { description: 'first' },
    'policies/%2F/taken': policy,
    'operator-policies/%2F/limit': policy,
    'policies/%2F/other': { ...policy, priority: 1 },
  };
  for (const [path, body] of Object.entries(there)) await call('PUT', path, body);
  const { page, dialog, to, press, close } = await open('access');
  const changes = [];
  page.on('request', (request) => request.method() === 'PUT' && changes.push(request.url()));
  const isRefused = async (name) => {
    await dialog.getByLabel('Name').first().fill(name);
    await dialog.locator('[type=submit]').click();
    await dialog.getByText(`${name} exists already`).waitFor();
    await press('Close', dialog);
    await press('Discard');
  };
  await press('Add a user');
  await dialog.getByLabel('Password').fill('second');
  await isRefused('taken');
  await to('access?tab=vhosts');
  await press('Add a virtual host');
  await isRefused('taken');
  await to('policies');
  for (const [button, name] of [
    ['Add a policy', 'taken'],
    ['Add', 'limit'],
  ]) {
    await press(button);
    await dialog.getByLabel('Pattern').fill('^else$');
    await dialog.getByLabel('Add', { exact: true }).selectOption('max-length');
    await dialog.getByLabel('Value of max-length').fill('1');
    await isRefused(name);
  }
  await press('other');
  await isRefused('taken');
  assert.deepEqual(changes, []);
  await close();
});

test('a message that is published again has headers of the same types', async () => {
  const headers = { id: '123', flag: 'true', quoted: '"a"', list: '[1]', word: 'a', number: 123, yes: true };
  await declare('typed');
  await fill('typed', 1, { headers });
  const { page, press, close } = await open('queues/%2F/typed');
  await press('Open message 1');
  await page
    .locator('.panel')
    .getByRole('button', { name: /publish/i })
    .click();
  await page.getByLabel('Value of id').waitFor();
  await press('Publish');
  await holds(broker.http, 'typed', 2);
  await channel.get('typed');
  assert.deepEqual((await channel.get('typed')).properties.headers, headers);
  await close();
});

test('a policy that is saved again has values of the same types', async () => {
  const definition = { 'queue-mode': 'lazy', 'queue-version': 2, 'dead-letter-exchange': '456', 'max-length': 7 };
  await call('PUT', 'policies/%2F/types', { pattern: '^none$', definition });
  const { page, press, close } = await open('policies');
  await press('types');
  await press('Save');
  await page.getByText('Saved the policy types').waitFor();
  assert.deepEqual((await call('GET', 'policies/%2F/types')).definition, definition);
  await close();
});

test('a change without an answer, or in doubt, may have taken effect', async () => {
  const { page, dialog, press, close } = await open('queues?new=yes&name=unsure', { isRefused: true });
  for (const [said, answer] of [
    ['no answer', (route) => route.abort()],
    ['not confirmed', (route) => route.fulfill({ status: 503, json: { error: 'in_doubt', reason: 'not confirmed' } })],
    ['Gateway Timeout', (route) => route.fulfill({ status: 504, body: 'Gateway Timeout' })],
  ]) {
    await page.route('**/unsure', answer);
    await press('Declare');
    const text = await dialog.getByRole('alert').filter({ hasText: said }).innerText();
    assert.match(text, /Declaring unsure may have taken effect/);
    assert.doesNotMatch(text, /did not work|try again/i);
  }
  await close();
});
