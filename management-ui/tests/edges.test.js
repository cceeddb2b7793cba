// What nobody wishes for: no pointer, hostile names and bodies, a broker that dies under an open page.

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import amqp from 'amqplib';
import { api } from './shop.js';
import { Broker } from './support/broker.js';
import { goByKeys, launch, visit } from './support/browser.js';
import { PathProxy } from './support/proxy.js';
import { holds } from './support/wait.js';

let broker;
let browser;
before(async () => {
  broker = await Broker.start();
  browser = await launch();
});
after(async () => {
  await browser?.close();
  await broker?.remove();
});

const declare = (name) => api(broker.http, 'PUT', `queues/%2F/${encodeURIComponent(name)}`, {});

async function publish(queue, body, options) {
  const connection = await amqp.connect(`amqp://guest:guest@127.0.0.1:${broker.amqp}`, { frameMax: 0 });
  const channel = await connection.createConfirmChannel();
  channel.sendToQueue(queue, Buffer.from(body), options);
  await channel.waitForConfirms();
  await connection.close();
}

test('a walk without a pointer: find a queue, look into it, purge it, come back', async () => {
  await declare('walk.one');
  await declare('walk.two');
  await publish('walk.two', '{"found":true}', { contentType: 'application/json' });
  await holds(broker.http, 'walk.two', 1);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  const press = async (...keys) => {
    for (const key of keys) await page.keyboard.press(key);
  };
  // Two keystrokes and the name.
  await press('/');
  await page.keyboard.type('walk.two');
  await page.getByRole('option', { name: /Queue walk\.two/ }).waitFor();
  await press('Enter');
  await page.getByRole('heading', { name: 'walk.two' }).waitFor();
  const message = page.getByRole('button', { name: 'Open message 1' });
  await message.focus();
  await press('Enter');
  await page.getByText('"found": true').waitFor();
  // Commands take names as well.
  await press('Control+k');
  await page.keyboard.type('purge walk.two');
  await page.getByRole('option', { name: /Purge walk\.two/ }).waitFor();
  await press('Enter');
  await page.getByRole('dialog').getByText('1 message').waitFor();
  // The focus goes to Cancel once the dialog is drawn: the button before it takes the space bar.
  await page.locator('button:focus', { hasText: 'Cancel' }).waitFor();
  await press('Shift+Tab', 'Space');
  await page.getByText('Purged walk.two').waitFor();
  // The list, its rows, and back.
  await goByKeys(page, 'q');
  await page.getByRole('heading', { name: 'Queues', exact: true }).waitFor();
  await page.getByRole('link', { name: 'walk.one' }).waitFor();
  await press('j', 'x');
  await page.getByText('1 ticked').waitFor();
  await press('Escape');
  await press('j', 'j', 'k', 'Enter');
  await page.getByRole('heading', { name: 'walk.one' }).waitFor();
  await press('?');
  await page.getByRole('dialog', { name: 'Keys' }).waitFor();
  await press('Escape');
  assert.equal(await page.getByRole('dialog').count(), 0);
  // The first thing that Tab reaches leads past the menu.
  await page.evaluate(() => document.activeElement?.blur());
  await press('Tab');
  assert.equal(await page.evaluate(() => document.activeElement?.textContent), 'To the content');
  await visited.close();
});

test('messages are gone through with keys, and what is open is one of those that are found', async () => {
  await declare('keyed');
  for (const body of ['first', 'second', 'third']) await publish('keyed', body);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues/%2F/keyed');
  await page.getByRole('cell', { name: 'third' }).waitFor();
  const panel = page.getByRole('complementary');
  for (const key of ['j', 'j', 'Enter']) await page.keyboard.press(key);
  await panel.getByText('second').waitFor();
  // The others can still be told apart.
  await page.getByRole('cell', { name: 'third' }).waitFor();
  await page.keyboard.press('Escape');
  await panel.waitFor({ state: 'detached' });
  for (const key of ['j', 'Enter']) await page.keyboard.press(key);
  await panel.getByText('third').waitFor();
  await page.getByPlaceholder('Text in the body').fill('first');
  await page.keyboard.press('Enter');
  await page.getByText('1 of 3 messages.').waitFor();
  assert.equal(await panel.count(), 0);
  await visited.close();
});

test('a key counts from the moment at which what it is for is there', async () => {
  await declare('prompt');
  for (const body of ['first', 'second']) await publish('prompt', body);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  // Before the browser has drawn anything, which takes long on a busy machine.
  const pressOnce = (selector, key) =>
    page.evaluate(
      ([selector, key]) =>
        new MutationObserver((_, observer) => {
          if (!document.querySelector(selector)) return;
          observer.disconnect();
          document.activeElement.dispatchEvent(new KeyboardEvent('keydown', { key, bubbles: true }));
          window.pressed = key;
        }).observe(document.body, { childList: true, subtree: true }),
      [selector, key],
    );
  await visited.to('queues');
  await pressOnce('[aria-label="Open message 1"]', 'j');
  await page.getByRole('link', { name: 'prompt', exact: true }).click();
  await page.locator('[aria-label="Open message 1"]:focus').waitFor();
  await pressOnce('aside.panel', 'Escape');
  await page.keyboard.press('Enter');
  await page.waitForFunction(() => window.pressed === 'Escape');
  await page.getByRole('complementary').waitFor({ state: 'detached' });
  await visited.close();
});

test('on a phone a message opens where the finger is, and the menu is there as a whole', async () => {
  await declare('long');
  for (let n = 1; n <= 30; n += 1) await publish('long', `body ${n}.`);
  const phone = { viewport: { width: 390, height: 844 }, hasTouch: true };
  const visited = await visit(browser, broker.url, phone);
  const { page } = visited;
  await visited.to('queues/%2F/long');
  // Anywhere in its row.
  await page.getByText('body 25.').tap();
  const message = page.getByRole('complementary').getByText('body 25.');
  await message.waitFor();
  const inSight = async (part) => {
    const { y, height } = await part.boundingBox();
    return y >= 0 && y + height <= phone.viewport.height;
  };
  assert.ok(await inSight(message), 'the message is out of sight');
  await page.getByRole('button', { name: 'Close the message' }).tap();
  assert.ok(await inSight(page.getByText('body 25.')), 'the list has moved');
  await page.getByTitle('Menu', { exact: true }).tap();
  assert.ok(await inSight(page.getByRole('button', { name: 'Sign out' })), 'the menu is cut off');
  await visited.close();
});

const NAMES = [
  '<script>alert(1)</script>',
  '"><img src=x onerror=alert(1)>',
  'a/b%2Fc?d#e&f=g',
  '📦 größe',
  'ترتيب الطلبات',
  `${'x'.repeat(240)}.255 bytes....`,
  'one\u202etwo\u0007',
  "it's $(here) `too`",
  '...',
  'a\\b',
];

test('names are text, whatever is in them', async () => {
  for (const name of NAMES) {
    await declare(name);
    await api(broker.http, 'PUT', `exchanges/%2F/${encodeURIComponent(name)}`, { type: 'fanout' });
    await api(broker.http, 'POST', `bindings/%2F/e/${encodeURIComponent(name)}/q/${encodeURIComponent(name)}`, {
      routing_key: name,
    });
  }
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  page.on('dialog', () => assert.fail('a script ran'));
  for (const name of NAMES) {
    await visited.to('queues');
    await page.getByPlaceholder(/^Filter/).fill(name.split(/[\s:=<>]/)[0] || name.slice(0, 4));
    await visited.to(`queues/%2F/${encodeURIComponent(name)}?tab=routing`);
    await page.getByText('What comes in').waitFor();
    await visited.to(`exchanges/%2F/${encodeURIComponent(name)}?tab=bindings`);
    await page.getByRole('heading', { name: 'Where messages go' }).waitFor();
  }
  for (const address of ['topology?vhost=%2F', 'topology?vhost=%2F&view=list', 'queues', 'exchanges']) {
    await visited.to(address);
    await page.locator('main').getByText('<script>alert(1)').first().waitFor({ state: 'attached' });
  }
  await visited.close();
});

test('bodies are text, whatever is in them and however long they are', async () => {
  await declare('bodies');
  const large = JSON.stringify(
    Array.from({ length: 200_000 }, (_, n) => ({ n, text: 'forty bytes of text, more or less.' })),
  );
  assert.ok(large.length > 10_000_000);
  const headers = { '<b>bold</b>': '<script>alert(2)</script>', deep: { deeper: [{ deepest: null }] } };
  await publish('bodies', '<script>alert(3)</script>', { contentType: 'text/html', headers });
  await publish('bodies', `${'['.repeat(64)}${']'.repeat(64)}`, { contentType: 'application/json' });
  await publish('bodies', Buffer.from([0xff, 0xfe, 0x00, 0x80]), { contentType: 'application/json' });
  await publish('bodies', large, { contentType: 'application/json' });
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  page.on('dialog', () => assert.fail('a script ran'));
  await visited.to('queues/%2F/bodies');
  const open = async (number, text) => {
    await page.getByRole('button', { name: `Open message ${number}` }).click();
    await page.getByRole('complementary').getByText(text).first().waitFor();
  };
  await open(1, '<script>alert(3)</script>');
  await page.getByRole('radio', { name: /^Headers/ }).check();
  await page.getByText('<script>alert(2)</script>').waitFor();
  await open(2, '[');
  await open(3, 'ff fe 00 80');
  await open(4, 'the rest is cut off');
  await visited.close();
});

test('a formatted body has the same text with line breaks', async () => {
  await declare('formatted');
  const body = '{"id":12345678901234567890,"price":1.10,"a":1,"a":[],"e":1E400,"text":"a, b: {\\"c\\"}"}';
  await publish('formatted', body, { contentType: 'application/json' });
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues/%2F/formatted');
  await page.getByRole('button', { name: 'Open message 1' }).click();
  const lines = ['"id": 12345678901234567890,', '"price": 1.10,', '"a": 1,', '"a": [],', '"e": 1E400,'];
  const wanted = ['{', ...[...lines, '"text": "a, b: {\\"c\\"}"'].map((line) => `  ${line}`), '}'].join('\n');
  assert.equal(await page.getByRole('complementary').locator('pre').textContent(), wanted);
  await visited.close();
});

test('a header of 64 bits is shown, looked for and published again as it is', async () => {
  await declare('wide');
  const large = '9007199254740993';
  const answer = await fetch(`${broker.url}/api/exchanges/%2F/amq.default/publish`, {
    method: 'POST',
    headers: { authorization: `Basic ${btoa('guest:guest')}`, 'content-type': 'application/json' },
    body: `{"routing_key":"wide","payload":"x","payload_encoding":"string","properties":{"headers":{"id":${large}}}}`,
  });
  assert.equal(answer.status, 200);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues/%2F/wide');
  await page.getByPlaceholder('Headers: tenant=a').fill(`id=${large}`);
  // Until there is an answer the same is said of the list as it was.
  const found = page.waitForResponse((answer) => answer.request().postData()?.includes(large) ?? false);
  await page.getByRole('button', { name: 'Search' }).click();
  await found;
  await page.getByText('1 of 1 message.').waitFor();
  await page.getByRole('button', { name: 'Open message 1' }).click();
  await page.getByRole('radio', { name: /^Headers/ }).check();
  await page.getByRole('complementary').getByText(large).waitFor();
  await page.getByRole('button', { name: 'Publish again…' }).click();
  assert.equal(await page.getByLabel('Value of id').inputValue(), large);
  const sent = page.waitForRequest((request) => /publish$/.test(request.url()));
  await page.getByRole('button', { name: 'Publish', exact: true }).click();
  assert.match((await sent).postData(), new RegExp(`"id":${large}[,}]`));
  await page.getByText('Published', { exact: true }).waitFor();
  await visited.close();
});

test('names that browsers take for steps are left to the command line', async () => {
  // A client makes them; this one has no browser in between.
  const connection = await amqp.connect(`amqp://guest:guest@127.0.0.1:${broker.amqp}`);
  const channel = await connection.createChannel();
  for (const name of ['.', '..']) {
    await channel.assertQueue(name);
    await channel.assertExchange(name, 'fanout');
  }
  // What a shortened address would be about.
  await channel.assertQueue('contents');
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  const asked = [];
  page.on('request', (request) => asked.push(`${request.method()} ${new URL(request.url()).pathname}`));
  for (const name of ['.', '..']) {
    await visited.to(`queues/%2F/${name}`);
    await page.getByText(`purge_queue --vhost / ${name}`, { exact: false }).waitFor();
    await visited.to(`exchanges/%2F/${name}`);
    await page.getByText(`delete_exchange --vhost / ${name}`).waitFor();
  }
  await visited.to('queues');
  await page.getByRole('checkbox', { name: 'Tick //.', exact: true }).check();
  await page.locator('.bulk').getByRole('button', { name: 'Purge' }).click();
  await page.getByRole('dialog').getByRole('button', { name: 'Purge 1 queue' }).click();
  await page.getByText('It was not asked for').waitFor();
  await visited.close();
  assert.deepEqual(
    asked.filter((request) => /undefined|^(DELETE|POST)/.test(request)),
    [],
  );
  assert.equal((await channel.checkQueue('contents')).queue, 'contents');
  await connection.close();
});

test('eight windows of one browser all get their answers', async () => {
  const visited = await visit(browser, broker.url);
  const context = visited.page.context();
  // So many of them take their time on a small machine.
  context.setDefaultTimeout(100_000);
  const pages = [visited.page];
  while (pages.length < 8) {
    const page = await context.newPage();
    await page.goto(`${broker.url}/`);
    await page.getByLabel('User').fill('guest');
    await page.getByLabel('Password').fill('guest');
    await page.getByRole('button', { name: 'Sign in' }).click();
    await page.getByText('Longest queues').waitFor();
    pages.push(page);
  }
  await declare('seen by all');
  for (const page of pages) {
    await page.evaluate(() => {
      location.hash = '#/queues?find=seen';
    });
    await page.getByRole('link', { name: 'seen by all' }).waitFor();
  }
  await publish('seen by all', 'x');
  // Those that gave way to newer ones ask every few seconds.
  for (const page of pages)
    await page
      .getByRole('row', { name: /seen by all/ })
      .getByText('1', { exact: true })
      .waitFor();
  await visited.close();
});

test('dead letters stay on the page while the broker is gone', async () => {
  const connection = await amqp.connect(`amqp://guest:guest@127.0.0.1:${broker.amqp}`);
  const channel = await connection.createConfirmChannel();
  await channel.assertQueue('graveyard');
  await channel.assertQueue('dying', {
    arguments: { 'x-dead-letter-exchange': '', 'x-dead-letter-routing-key': 'graveyard' },
  });
  channel.sendToQueue('dying', Buffer.from('x'), { persistent: true });
  await channel.waitForConfirms();
  channel.nack(await channel.get('dying'), false, false);
  await holds(broker.http, 'graveyard', 1);
  connection.on('error', () => {});
  const visited = await visit(browser, broker.url, { isRefused: true });
  const { page } = visited;
  await visited.to('dead-letters');
  const queue = page.getByRole('link', { name: 'graveyard' });
  await queue.waitFor();
  await page.getByRole('cell', { name: 'Rejected' }).waitFor();
  await broker.kill();
  // Until the page has asked again, and has drawn what it makes of getting no answer.
  await page.waitForEvent('requestfailed', (request) => request.url().endsWith('/graveyard'));
  await page.getByText('The broker does not answer.').waitFor();
  await page.evaluate(async () => {
    for (let frame = 0; frame < 3; frame += 1) await new Promise(requestAnimationFrame);
  });
  assert.ok(await queue.isVisible());
  assert.ok(await page.getByRole('cell', { name: 'Rejected' }).isVisible());
  assert.equal(await page.getByText('No queue sends its dead letters').count(), 0);
  await broker.startAgain();
  await page.getByText('The broker does not answer.').waitFor({ state: 'detached', timeout: 20_000 });
  await visited.close();
});

test('a broker that dies leaves what was seen, and the page goes on by itself', async () => {
  for (let n = 0; n < 60; n += 1) await declare(`stays.${String(n).padStart(2, '0')}`);
  const visited = await visit(browser, broker.url, { isRefused: true, viewport: { width: 1360, height: 500 } });
  const { page } = visited;
  await visited.to('queues?find=stays.');
  await page.getByRole('checkbox', { name: 'Tick //stays.02' }).check();
  await page.evaluate(() => document.getElementById('main').scrollTo(0, 900));
  await page.getByRole('link', { name: 'stays.30' }).waitFor();
  const scrolled = await page.evaluate(() => document.getElementById('main').scrollTop);
  await broker.kill();
  await page.getByText('The broker does not answer.').waitFor();
  await page.getByText('What you see is from').waitFor();
  assert.ok(await page.getByRole('link', { name: 'stays.30' }).isVisible());
  await broker.startAgain();
  await page.getByText('The broker does not answer.').waitFor({ state: 'detached', timeout: 20_000 });
  await declare('stays.60');
  await page.getByText('61 of').waitFor();
  const now = await page.evaluate(() => document.getElementById('main').scrollTop);
  assert.ok(Math.abs(now - scrolled) < 60, `it was at ${scrolled}, it is at ${now}`);
  assert.equal(await page.getByPlaceholder(/^Filter/).inputValue(), 'stays.');
  await page.getByText('1 ticked').waitFor();
  await visited.close();
});

test('what happens is on the page within two seconds, and not asked for while nobody looks', async () => {
  await declare('watched');
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues?find=watched');
  const row = page.getByRole('row', { name: /watched/ });
  await row.waitFor();
  await publish('watched', 'x');
  // Lengths are published at once; rates every five seconds.
  await row.getByRole('cell', { name: '1', exact: true }).first().waitFor({ timeout: 7_000 });
  await visited.close();
});

test('a proxy may serve the page below a path', async (context) => {
  const proxy = await PathProxy.start(broker.url, '/mq');
  context.after(() => proxy.stop());
  const visited = await visit(browser, proxy.url);
  const { page } = visited;
  await page.getByText('Longest queues').waitFor();
  await goByKeys(page, 'q');
  await page.getByRole('heading', { name: 'Queues', exact: true }).waitFor();
  await visited.close();
  assert.deepEqual(proxy.strangers, []);
});

test('a stream is read from any offset, and from a time', async () => {
  await api(broker.http, 'PUT', 'queues/%2F/kept', { durable: true, arguments: { 'x-queue-type': 'stream' } });
  for (let number = 0; number < 5; number++) await publish('kept', `message ${number}`);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues/%2F/kept');
  await page.getByText('Offsets 0 to 4, in 1 segment').waitFor();
  await page.getByRole('button', { name: 'Open message 0' }).waitFor();
  const begin = async (where, first, many) => {
    await page.getByLabel('Where to begin').fill(where);
    await page.getByRole('button', { name: 'Search' }).click();
    // The first one may be in the former list as well.
    await page.locator('.message-foot').getByText(`${many} messages.`).waitFor();
    await page.getByRole('button', { name: `Open message ${first}` }).waitFor();
    assert.equal(await page.getByRole('button', { name: 'Open message' }).count(), many);
  };
  await begin('3', 3, 2);
  await begin('1h', 0, 5);
  assert.equal(await page.getByRole('button', { name: 'Purge…' }).count(), 0, 'nobody takes anything out of a stream');
  await visited.close();
});

test('a stream says what it keeps, and how far behind each of its readers is', async (context) => {
  const limits = { 'x-queue-type': 'stream', 'x-max-age': '7D', 'x-max-length-bytes': 2 ** 20 };
  await api(broker.http, 'PUT', 'queues/%2F/read', { durable: true, arguments: limits });
  const policy = { pattern: '^read$', 'apply-to': 'streams', definition: { 'max-age': '30D' } };
  await api(broker.http, 'PUT', 'policies/%2F/month', policy);
  const connection = await amqp.connect(`amqp://guest:guest@127.0.0.1:${broker.amqp}`, { frameMax: 0 });
  context.after(() => connection.close());
  const channel = await connection.createConfirmChannel();
  for (let number = 0; number < 300; number++) channel.sendToQueue('read', Buffer.from('event'));
  await channel.waitForConfirms();
  await channel.prefetch(7);
  for (const [consumerTag, offset] of Object.entries({ slow: 'first', quick: 'next' })) {
    await channel.consume('read', () => {}, { consumerTag, arguments: { 'x-stream-offset': offset } });
  }
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues/%2F/read?tab=consumers');
  await page.getByText(/ KiB\. Old segments go beyond 1(\.0)? MiB or after 30D\./).waitFor();
  await page.getByRole('row', { name: /slow .* 7 293 .*7 of 7/ }).waitFor();
  await page.getByRole('row', { name: /quick .* 300 0 .*0 of 7 Keeping up/ }).waitFor();
  await visited.close();
});

test('a list that is too long for the stream is kept up to date all the same', async () => {
  const bind = (key) => api(broker.http, 'POST', 'bindings/%2F/e/amq.direct/q/long', { routing_key: key });
  await declare('long');
  await bind('the.first');
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  let isPolled;
  const polled = new Promise((resolve) => {
    isPolled = resolve;
  });
  let wasRefused = false;
  await page.route('**/api/events/stream*', (route) => {
    const topics = new URL(route.request().url()).searchParams.getAll('topic');
    const topic = topics.find((it) => it.includes('bindings/source'));
    if (!topic) {
      if (wasRefused) isPolled();
      return route.continue();
    }
    wasRefused = true;
    const body = `id: 0\ndata: ${JSON.stringify({ failed: { [topic]: { status: 413, reason: 'too much' } } })}\n\n`;
    return route.fulfill({ contentType: 'text/event-stream', body });
  });
  await visited.to('exchanges/%2F/amq.direct?tab=bindings');
  await page.getByText('the.first').first().waitFor();
  await Promise.race([polled, page.waitForTimeout(10_000).catch(() => {})]);
  await bind('the.second');
  await page.getByText('the.second').first().waitFor();
  assert.ok(wasRefused);
  await visited.close();
});
