// What people come for, done with the pointer in a browser and checked with another client.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { after, before, beforeEach, test } from 'node:test';
import amqp from 'amqplib';
import { api } from './shop.js';
import { Broker } from './support/broker.js';
import { launch, visit } from './support/browser.js';
import { becomes, holds } from './support/wait.js';

const CLIPBOARD = { permissions: ['clipboard-read', 'clipboard-write'] };

let broker;
let browser;
let connection;
let channel;
before(async () => {
  broker = await Broker.start();
  browser = await launch();
  connection = await amqp.connect(`amqp://guest:guest@127.0.0.1:${broker.amqp}`, {
    clientProperties: { connection_name: 'tester' },
  });
  connection.on('error', () => {});
});
after(async () => {
  await browser?.close();
  await connection?.close().catch(() => {});
  await broker?.remove();
});
beforeEach(async () => {
  channel = await connection.createConfirmChannel();
});

/** A queue with messages that are in it for certain, and counted. */
async function filled(queue, bodies, options = {}) {
  await channel.assertQueue(queue, options);
  for (const body of bodies)
    channel.sendToQueue(queue, Buffer.from(body), { persistent: true, contentType: 'application/json' });
  await channel.waitForConfirms();
  await holds(broker.http, queue, bodies.length);
}

const call = (method, path, body) => api(broker.http, method, path, body);

test('signing in: a wrong password is explained, the right one opens the first page, signing out forgets it', async () => {
  const visited = await visit(browser, broker.url, { user: '', isRefused: true });
  const { page } = visited;
  await page.getByLabel('User').fill('guest');
  await page.getByLabel('Password').fill('wrong');
  await page.keyboard.press('Enter');
  await page.getByText('does not know this user with this password').waitFor();
  await page.getByLabel('Password').fill('guest');
  await page.keyboard.press('Enter');
  await page.getByText('Longest queues').waitFor();
  await page.reload();
  await page.getByText('Longest queues').waitFor();
  await page.getByTitle(/^guest:/).click();
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.getByText('Sign in to the broker').waitFor();
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  await visited.close();
});

test('a user without a tag is told how to get one', async () => {
  await call('PUT', 'users/worker', { password: 'worker', tags: '' });
  const visited = await visit(browser, broker.url, { user: '', isRefused: true });
  await visited.page.getByLabel('User').fill('worker');
  await visited.page.getByLabel('Password').fill('worker');
  await visited.page.keyboard.press('Enter');
  await visited.page.getByText('warren ctl set_user_tags worker management').waitFor();
  await visited.close();
});

test('a queue is declared, found, and purged with its name typed; Enter confirms nothing', async () => {
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues?new=yes');
  await page.getByRole('dialog').getByLabel('Name').fill('made here');
  await page.getByRole('combobox', { name: 'Add' }).selectOption('x-max-length');
  await page.getByLabel('Value of x-max-length').fill('5000');
  await page.getByRole('button', { name: 'Declare', exact: true }).click();
  await page.getByRole('heading', { name: 'made here' }).waitFor();
  assert.deepEqual((await call('GET', 'queues/%2F/made%20here')).arguments, {
    'x-queue-type': 'classic',
    'x-max-length': 5000,
  });

  await filled('made here', Array(1_200).fill('{}'), {
    arguments: { 'x-queue-type': 'classic', 'x-max-length': 5000 },
  });
  await page.getByRole('button', { name: 'Purge…' }).click();
  const dialog = page.getByRole('dialog');
  await dialog.getByText('1,200 messages').waitFor();
  const purge = dialog.getByRole('button', { name: 'Purge', exact: true });
  assert.ok(await purge.isDisabled());
  await dialog.getByLabel('Type made here to confirm').fill('made here');
  await purge.focus();
  await page.keyboard.press('Enter');
  // It would be at work from the moment of the key, however late the broker hears of it.
  assert.ok(await purge.isEnabled(), 'Enter must not confirm');
  assert.equal((await call('GET', 'queues/%2F/made%20here')).messages, 1_200, 'Enter must not confirm');
  await page.keyboard.press('Space');
  await page.getByText('Purged made here').waitFor();
  await holds(broker.http, 'made here', 0);
  await visited.close();
});

test('looking at messages changes nothing', async () => {
  await filled('looked at', ['{"n":1}', '{"n":2}', '{"n":3}']);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues/%2F/looked%20at');
  await page.getByRole('button', { name: 'Open message 2' }).click();
  await page.getByLabel('Message 2').getByText('"n": 2').waitFor();
  await page.getByPlaceholder('Text in the body').fill('"n":3');
  await page.getByRole('button', { name: 'Search' }).click();
  // The third is in the list before the search as well.
  await page.getByText('1 of 3 messages.').waitFor();
  await page.getByRole('button', { name: 'Open message 3' }).waitFor();
  assert.equal(await page.getByRole('button', { name: /Open message/ }).count(), 1);
  await visited.close();
  for (const n of [1, 2, 3]) {
    const message = await channel.get('looked at', { noAck: true });
    assert.deepEqual([message.content.toString(), message.fields.redelivered], [`{"n":${n}}`, false]);
  }
});

test('where a message would go is told while it is typed, and it goes there', async () => {
  await channel.assertExchange('sales', 'topic');
  await channel.assertQueue('sales.eu');
  await channel.bindQueue('sales.eu', 'sales', 'eu.#');
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('exchanges/%2F/sales');
  await page.getByText('It would go nowhere').waitFor();
  await page.getByLabel('Routing key').fill('eu.shoes');
  await page.getByText('It would go to one queue').waitFor();
  await page.getByLabel('Body', { exact: true }).fill('{"size":43}');
  await page.getByRole('button', { name: 'Publish', exact: true }).click();
  await page.getByText('Published', { exact: true }).waitFor();
  await visited.close();
  const message = await channel.get('sales.eu', { noAck: true });
  assert.equal(message.content.toString(), '{"size":43}');
  assert.equal(message.properties.contentType, 'application/json');
});

test('a policy does what its preview said', async () => {
  await filled('capped.one', ['1', '2', '3']);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('policies');
  await page.getByRole('button', { name: 'Add a policy' }).click();
  const dialog = page.getByRole('dialog');
  await dialog.getByLabel('Name', { exact: true }).fill('cap');
  await dialog.getByLabel('Pattern').fill('^capped');
  await dialog.getByRole('combobox', { name: 'Add' }).selectOption('max-length');
  await dialog.getByLabel('Value of max-length').fill('2');
  await dialog.getByText('1 object would change').waitFor();
  // Three messages, and room for two: that is asked as a purge is.
  await dialog.getByRole('button', { name: 'Save' }).click();
  const question = page.getByRole('dialog', { name: 'Save the policy cap?' });
  await question.getByText('1 of 3 messages in capped.one').waitFor();
  assert.equal((await call('GET', 'queues/%2F/capped.one')).messages, 3);
  await question.getByRole('button', { name: 'Save and remove' }).click();
  await page.getByText('1 queue', { exact: true }).waitFor();
  // The list may hear of the policy before the dialogs have their answer.
  await dialog.first().waitFor({ state: 'detached' });
  await holds(broker.http, 'capped.one', 2);
  // So is the end of a queue that nobody uses, with all that is in it.
  await page.getByRole('button', { name: 'cap', exact: true }).click();
  await dialog.getByRole('combobox', { name: 'Add' }).selectOption('expires');
  await dialog.getByLabel('Value of expires').fill('60000');
  await dialog.getByRole('button', { name: 'Save' }).click();
  await question.getByText('capped.one with 2 messages, as soon as nobody has used it for 1 min').waitFor();
  await visited.close();
  const capped = await call('GET', 'queues/%2F/capped.one');
  assert.deepEqual([capped.policy, capped.messages], ['cap', 2]);
});

test('dead letters go back to where they died', async () => {
  await channel.assertExchange('dead', 'fanout');
  await channel.assertQueue('letters');
  await channel.bindQueue('letters', 'dead', '');
  await filled('work', ['a', 'b', 'c'], { arguments: { 'x-dead-letter-exchange': 'dead' } });
  for (let n = 0; n < 3; n += 1) channel.nack(await channel.get('work'), false, false);
  await holds(broker.http, 'letters', 3);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('dead-letters');
  await page.getByRole('cell', { name: 'Rejected' }).waitFor();
  await page.getByRole('button', { name: 'Send back…' }).click();
  const dialog = page.getByRole('dialog');
  await dialog.getByText('3 messages would go to').waitFor();
  await dialog.getByRole('button', { name: 'Send back', exact: true }).click();
  await page.getByText('Done', { exact: true }).waitFor();
  await visited.close();
  await holds(broker.http, 'letters', 0);
  const bodies = [];
  for (let n = 0; n < 3; n += 1) bodies.push((await channel.get('work', { noAck: true })).content.toString());
  assert.deepEqual(bodies, ['a', 'b', 'c']);
});

test('a limit is what was typed or nothing is sent, and what is left is shown by itself', async () => {
  await channel.assertExchange('dead too', 'fanout');
  await channel.assertQueue('some letters');
  await channel.bindQueue('some letters', 'dead too', '');
  await filled('some work', ['a', 'b', 'c'], { arguments: { 'x-dead-letter-exchange': 'dead too' } });
  for (let n = 0; n < 3; n += 1) channel.nack(await channel.get('some work'), false, false);
  await holds(broker.http, 'some letters', 3);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  // From the queue itself, where somebody finds the messages.
  await visited.to('queues/%2F/some%20letters');
  await page.getByRole('button', { name: 'Send letters back…' }).click();
  const dialog = page.getByRole('dialog');
  await dialog.getByText('3 messages would go to').waitFor();
  const limit = dialog.getByLabel('At most');
  for (const text of ['1o', '1,0', '1.5', '-1', '0', 'all']) {
    await limit.fill(text);
    await dialog.getByText(/^(Not a whole number|At least 1\.)/).waitFor();
    assert.ok(await dialog.getByRole('button', { name: 'Send back', exact: true }).isDisabled(), text);
    assert.equal(await dialog.getByText('would go to').count(), 0, 'a preview of something else');
  }
  const asked = page.waitForRequest((request) => /redrive$/.test(request.url()));
  await limit.fill('1,000');
  assert.equal((await asked).postDataJSON().limit, 1000);
  // What was planned for one target says nothing of another.
  await dialog.getByText('3 messages would go to').waitFor();
  await dialog.getByLabel('To', { exact: true }).selectOption('queue');
  await dialog.getByText('What would go where appears here').waitFor();
  await dialog.getByLabel('To', { exact: true }).selectOption('origin');
  await limit.fill('2');
  await dialog.getByText('2 messages would go to').waitFor();
  await dialog.getByRole('button', { name: 'Send back', exact: true }).click();
  const causes = page.getByRole('table', { name: 'Dead letters by what happened to them' });
  await causes.getByRole('cell', { name: '1', exact: true }).waitFor();
  // One is left on the way to none as well: it counts when the job is over.
  await page.getByRole('listitem').filter({ hasText: 'some letters' }).getByText('Done', { exact: true }).waitFor();
  await visited.close();
  await holds(broker.http, 'some letters', 1);
});

test('numbers of arguments and filters are read as the page writes them', async () => {
  await filled('numbered', ['1', '2']);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues?find=numbered');
  await page.getByRole('link', { name: 'numbered' }).waitFor();
  await page.getByPlaceholder(/^Filter/).fill('numbered ready<1,000');
  // Until the answer is there, the list is that of the former filter.
  await page.locator('table:not(.former)').waitFor();
  await page.getByText('1 of').waitFor();
  await page.getByPlaceholder(/^Filter/).fill('numbered ready<1o');
  await page.getByText('“1o” is not a number').waitFor();
  await visited.to('queues?new=yes');
  await page.getByRole('dialog').getByLabel('Name').fill('numbered too');
  await page.getByRole('combobox', { name: 'Add' }).selectOption('x-max-length');
  await page.getByLabel('Value of x-max-length').fill('0x10');
  await page.getByText('x-max-length needs a whole number').waitFor();
  await page.getByLabel('Value of x-max-length').fill('4,900');
  await page.getByRole('button', { name: 'Declare', exact: true }).click();
  await page.getByRole('heading', { name: 'numbered too' }).waitFor();
  assert.equal((await call('GET', 'queues/%2F/numbered%20too')).arguments['x-max-length'], 4900);
  await visited.close();
});

test('a form that was filled in is not thrown away by one key', async () => {
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('policies');
  const open = () => page.getByRole('button', { name: 'Add a policy' }).click();
  await open();
  await page.keyboard.press('Escape');
  assert.equal(await page.getByRole('dialog').count(), 0, 'there was nothing to lose');
  await open();
  const dialog = page.getByRole('dialog');
  await dialog.getByLabel('Pattern').fill('^jobs');
  for (let n = 0; n < 3; n += 1) await page.keyboard.press('Escape');
  await dialog.getByText('Discard what you have filled in?').waitFor();
  await dialog.getByRole('button', { name: 'Keep it' }).click();
  assert.equal(await dialog.getByLabel('Pattern').inputValue(), '^jobs');
  await page.keyboard.press('Escape');
  await dialog.getByRole('button', { name: 'Discard' }).click();
  await dialog.waitFor({ state: 'detached' });
  await visited.close();
});

test('no more are ticked than can be changed, and the page says how many', async () => {
  const queues = Array.from({ length: 5_002 }, (_, n) => ({
    name: `crowd.${n}`,
    vhost: 'crowd',
    durable: false,
    auto_delete: false,
    arguments: {},
  }));
  await call('PUT', 'vhosts/crowd', {});
  await call('POST', 'definitions', { queues });
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues?find=crowd.');
  await page.getByRole('checkbox', { name: 'Tick crowd/crowd.0', exact: true }).check();
  await page.getByRole('button', { name: 'Tick the first 5,000' }).click();
  await page.getByText('5,000 ticked').waitFor();
  await page.getByText('of 5,002: no more than 5,000 can be changed at once').waitFor();
  assert.equal(await page.getByRole('button', { name: /^Tick / }).count(), 0);
  await visited.close();
  await call('DELETE', 'vhosts/crowd');
});

test('who sees no virtual host is told so, and not that all is well or gone', async () => {
  for (const tag of ['management', 'monitoring']) {
    await call('PUT', `users/no-${tag}`, { password: 'outsider', tags: tag });
    const visited = await visit(browser, broker.url, { user: `no-${tag}:outsider`, isRefused: true });
    const { page } = visited;
    for (const address of ['now', 'queues', 'dead-letters', 'exchanges', 'topology', 'queues/%2F/made%20here']) {
      await visited.to(address);
      await page.getByText('You see no virtual host').waitFor();
      assert.equal(await page.getByText(/All is well|No queues yet|may have been deleted|sends its dead/).count(), 0);
    }
    await visited.close();
  }
});

test('the permission test says what AMQP does', async () => {
  await call('PUT', 'users/limited', { password: 'limited', tags: '' });
  await call('PUT', 'permissions/%2F/limited', { configure: '^$', write: '^sales', read: '^$' });
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('access?tab=test');
  const ask = async (name, answer) => {
    await page.getByLabel('May', { exact: true }).selectOption('limited');
    await page.getByLabel('named').fill(name);
    await page.getByRole('button', { name: 'Ask' }).click();
    await page.getByRole('heading', { name: answer, exact: true }).waitFor();
  };
  await ask('sales', 'Yes');
  await ask('amq.topic', 'No');
  await visited.close();
});

test('a client is closed with a reason', async () => {
  const other = await amqp.connect(`amqp://guest:guest@127.0.0.1:${broker.amqp}`, {
    clientProperties: { connection_name: 'unwanted' },
  });
  // To this client it is no error when an operator closes it.
  const closed = new Promise((resolve) => other.on('close', resolve));
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('clients?find=unwanted');
  await page.locator('summary').getByText('unwanted', { exact: true }).click();
  await page.getByRole('button', { name: 'Close…' }).click();
  await page.getByRole('dialog').getByRole('button', { name: 'Close', exact: true }).last().click();
  assert.match((await closed).message, /320.*Closed from the management page/s);
  await visited.close();
});

test('definitions are compared before they are imported', async () => {
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('definitions');
  const definitions = {
    queues: [{ name: 'imported', vhost: '/', durable: true, auto_delete: false, arguments: {} }],
    exchanges: [
      { name: 'odd', vhost: '/', type: 'x-unknown', durable: true, auto_delete: false, internal: false, arguments: {} },
    ],
  };
  await page.getByLabel('Or its text').fill(JSON.stringify(definitions));
  await page.getByRole('button', { name: 'See what would change' }).click();
  await page.getByText('Skipped').first().waitFor();
  assert.ok(!(await call('GET', 'queues')).some((queue) => queue.name === 'imported'));
  await page.getByRole('button', { name: 'Import 1 change' }).click();
  await page.getByText('Created 1, changed 0, skipped 1').waitFor();
  assert.ok((await call('GET', 'queues')).some((queue) => queue.name === 'imported'));
  await visited.close();
});

test('many queues are deleted at once, with names and counts shown first', async () => {
  for (let n = 0; n < 5; n += 1) await filled(`many.${n}`, ['x']);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues?find=many.');
  await page.getByRole('checkbox', { name: 'Tick //many.0' }).check();
  await page.getByRole('checkbox', { name: 'Tick //many.3' }).click({ modifiers: ['Shift'] });
  await page.getByText('4 ticked').waitFor();
  await page.locator('.bulk').getByRole('button', { name: 'Delete' }).click();
  await page.getByText('4 messages in all').waitFor();
  await page.getByRole('button', { name: 'Delete 4 queues' }).click();
  await page.getByText('Deleted 4 queues').waitFor();
  await visited.close();
  const left = (await call('GET', 'queues')).map((queue) => queue.name).filter((name) => name.startsWith('many.'));
  assert.deepEqual(left, ['many.4']);
});

test('what a user may not do is dimmed and says what is missing', async () => {
  await call('PUT', 'users/reader', { password: 'reader', tags: 'management' });
  await call('PUT', 'permissions/%2F/reader', { configure: '^$', write: '^$', read: '.*' });
  const visited = await visit(browser, broker.url, { user: 'reader:reader' });
  const { page } = visited;
  for (const [address, tag] of [
    ['access', 'administrator'],
    ['definitions', 'administrator'],
    ['logs', 'administrator'],
    ['settings', 'administrator'],
    ['node', 'monitoring'],
  ]) {
    await visited.to(address);
    await page.getByText(`This page needs the tag ${tag}`).waitFor();
  }
  await visited.to('policies');
  assert.ok(await page.getByRole('button', { name: 'Add a policy' }).isDisabled());
  await visited.close();
});

/** Runs what somebody copied, in another directory, with the password where the command wants it. */
function inShell(command, input = '') {
  const binary = path.resolve(process.env.WARREN_BIN);
  const env = { ...process.env, BINARY: binary, PASSWORD: 'guest' };
  return new Promise((resolve, reject) => {
    const script = `warren() { "$BINARY" "$@"; }\n${command}`;
    const child = execFile('bash', ['-c', script], { env, cwd: tmpdir() }, (error, stdout, stderr) =>
      error ? reject(new Error(`${command}\n${stdout}${stderr}`)) : resolve(stdout),
    );
    child.stdin.end(input);
  });
}

test('copied commands do all of it, from any directory', async () => {
  const visited = await visit(browser, broker.url, CLIPBOARD);
  const { page } = visited;
  const copied = async (label) => {
    const button = page.getByRole('dialog').getByRole('button', { name: label });
    // It says “Copied” for a moment only, which may be over before anybody looks from outside.
    await button.evaluate((button) => {
      window.said = undefined;
      new MutationObserver((_, observer) => {
        observer.disconnect();
        window.said = button.textContent;
      }).observe(button, { childList: true, characterData: true, subtree: true });
    });
    await button.click();
    await becomes(() => page.evaluate(() => window.said), 'Copied');
    return page.evaluate(() => navigator.clipboard.readText());
  };
  await visited.to('access');
  await page.getByRole('button', { name: 'Add a user' }).click();
  await page.getByRole('dialog').getByLabel('Name').fill('ops');
  await page.getByRole('dialog').getByLabel('Password').fill('typed here');
  await page.getByRole('checkbox', { name: /^monitoring/ }).check();
  await inShell(await copied('Copy as CLI'), 'typed there\n');
  assert.deepEqual((await call('GET', 'users/ops')).tags, ['monitoring']);
  await page.keyboard.press('Escape');
  await page.getByRole('button', { name: 'Discard' }).click();
  for (const name of ['gone.1', 'gone.2', 'gone.3']) await channel.assertQueue(name);
  const left = async () => (await call('GET', 'queues')).filter((queue) => queue.name.startsWith('gone.')).length;
  await visited.to('queues?find=gone.');
  await page.getByRole('checkbox', { name: 'Tick //gone.1' }).check();
  await page.getByRole('checkbox', { name: 'Tick //gone.2' }).check();
  await page.locator('.bulk').getByRole('button', { name: 'Delete' }).click();
  const curl = await copied('Copy as curl');
  assert.match(curl, /^curl -u guest -X DELETE \S+gone\.1 \S+gone\.2$/);
  await inShell(await copied('Copy as CLI'));
  assert.equal(await left(), 1);
  await visited.close();
});

test('nothing moves under the pointer when rows are ticked', async () => {
  for (const name of ['still.1', 'still.2', 'still.3']) await channel.assertQueue(name);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues?find=still.');
  const places = async () =>
    Promise.all(
      [
        page.getByRole('link', { name: 'still.2' }),
        ...['Purge', 'Delete', 'Clear', 'Tick all 3'].map((name) => page.getByRole('button', { name, exact: true })),
      ].map(async (part) => JSON.stringify(await part.boundingBox())),
    );
  await page.getByRole('link', { name: 'still.2' }).waitFor();
  const before = await places();
  await page.getByRole('checkbox', { name: 'Tick //still.1' }).check();
  assert.deepEqual(await places(), before);
  await page.getByRole('button', { name: 'Tick all 3' }).click();
  await page.getByText('3 ticked').waitFor();
  assert.deepEqual(await places(), before);
  // The key that ends a dialog does no more than that.
  await page.getByRole('button', { name: 'Delete', exact: true }).click();
  await page.getByRole('dialog').waitFor();
  await page.keyboard.press('Escape');
  await page.getByRole('dialog').waitFor({ state: 'detached' });
  assert.equal(await page.getByText('3 ticked').count(), 1);
  await visited.close();
});

test('a row that goes under the pointer is struck out, and hides no other one', async () => {
  for (const name of ['held.1', 'held.2', 'held.3']) await channel.assertQueue(name);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues?find=held.');
  const link = (name) => page.getByRole('link', { name });
  await link('held.2').hover();
  await channel.deleteQueue('held.1');
  await page.locator('tr.gone').filter({ hasText: 'held.1' }).waitFor();
  assert.equal(await link('held.3').count(), 1);
  await channel.assertQueue('held.0');
  await link('held.0').waitFor();
  assert.deepEqual(await page.locator('td.first a').allInnerTexts(), ['held.1', 'held.2', 'held.3', 'held.0']);
  await page.mouse.move(0, 0);
  await link('held.1').waitFor({ state: 'detached' });
  await visited.close();
});

test('numbers that are held under the pointer, and not known any more, are struck out', async () => {
  for (let number = 100; number < 250; number += 1) await channel.assertQueue(`long.${number}`, { exclusive: true });
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues?find=long.&sort=name');
  await page.getByRole('link', { name: 'long.101' }).hover();
  await channel.deleteQueue('long.100');
  await page.locator('tr.moved').filter({ hasText: 'long.100' }).waitFor();
  for (let number = 101; number < 250; number += 1) await channel.deleteQueue(`long.${number}`);
  await visited.close();
});

test('a chart has no values for a time of which there are no samples', async () => {
  const visited = await visit(browser, broker.url, { isRefused: true });
  const { page } = visited;
  const now = Math.floor(Date.now() / 5_000) * 5_000;
  const samples = [0, 5, 60, 65].map((age) => ({ sample: age, timestamp: now - age * 1_000 }));
  // Without a stream the page asks for each thing.
  await page.route('**/api/events/stream*', (route) => route.fulfill({ status: 404 }));
  await page.route(/api\/overview\?.*lengths_age/, async (route) => {
    const json = await (await route.fetch()).json();
    const details = { rate: 0, samples };
    json.queue_totals = { messages_ready_details: details, messages_unacknowledged_details: details };
    await route.fulfill({ json });
  });
  await page.reload();
  const chart = page.getByRole('figure').filter({ hasText: 'Messages in queues' });
  await chart.getByRole('button', { name: 'Table' }).click();
  assert.deepEqual(await chart.locator('td[data-title=Ready]').allInnerTexts(), ['65', '60', '–', '5', '0']);
  await page.unrouteAll({ behavior: 'ignoreErrors' });
  await visited.close();
});

test('charts ask for no more points than the broker takes samples', async () => {
  const visited = await visit(browser, broker.url, { isRefused: true });
  const { page } = visited;
  await page.route('**/api/events/stream*', (route) => route.fulfill({ status: 404 }));
  await page.route(/columns=sample_interval/, async (route) => {
    assert.deepEqual(Object.keys(await (await route.fetch()).json()), ['sample_interval']);
    await route.fulfill({ json: { sample_interval: 30_000 } });
  });
  await Promise.all([page.waitForRequest(/api\/overview\?.*msg_rates_incr=30&/), page.reload()]);
  await page.unrouteAll({ behavior: 'ignoreErrors' });
  await visited.close();
});

test('a binding is made once, with a queue that is there, and named as a whole when it goes', async () => {
  await channel.assertExchange('shop', 'topic');
  await channel.assertQueue('shop.orders');
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  // The broker has the same binding once, however often it is asked for.
  const sent = [];
  page.on('request', (request) => request.method() === 'POST' && sent.push(new URL(request.url()).pathname));
  await visited.to('exchanges/%2F/shop?tab=bindings');
  await page.getByText('Bind a queue or an exchange').click();
  const name = page.getByLabel('Name', { exact: true });
  await name.fill('shop.odrers');
  await page.getByText('There is no queue “shop.odrers” here').waitFor();
  await name.fill('shop.orders');
  await page.getByLabel('Routing key').fill('order.#');
  await page.keyboard.press('Enter');
  await page.getByText('Bound shop.orders to shop').waitFor();
  await page.keyboard.press('Enter');
  const own = await call('GET', 'exchanges/%2F/shop/bindings/source');
  assert.deepEqual(
    own.map((binding) => binding.routing_key),
    ['order.#'],
  );
  // Arguments of bindings, and not of policies.
  const offered = await page.getByRole('combobox', { name: 'Add' }).locator('option').allTextContents();
  assert.ok(offered.some((text) => text.startsWith('x-match')) && !offered.some((text) => /max-length/.test(text)));
  await page.getByRole('button', { name: 'Remove' }).click();
  await page.getByRole('dialog').getByText('shop → shop.orders with the key order.#').waitFor();
  assert.deepEqual(sent, ['/api/bindings/%2F/e/shop/q/shop.orders']);
  await visited.close();
});

test('a new user is allowed nothing that nobody has typed', async () => {
  await call('PUT', 'users/newcomer', { password: 'newcomer', tags: '' });
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('access');
  await page
    .getByRole('row', { name: /newcomer/ })
    .getByRole('button', { name: 'Grant' })
    .click();
  const dialog = page.getByRole('dialog');
  await dialog.getByText('For exactly one name: ^shop$').waitFor();
  await dialog.getByLabel('Write').fill('^shop$');
  await dialog.getByRole('button', { name: 'Save' }).click();
  await dialog.waitFor({ state: 'detached' });
  const { configure, write, read } = await call('GET', 'permissions/%2F/newcomer');
  assert.deepEqual([configure, write, read], ['', '^shop$', '']);
  await visited.close();
});

test('who holds messages is named, and the queue is not called empty', async () => {
  await filled('held', ['1', '2', '3']);
  await channel.consume('held', () => {});
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues?find=held');
  const row = page.getByRole('row', { name: /held/ });
  await row.getByText('Unacknowledged').waitFor();
  await row.getByRole('cell', { name: '3', exact: true }).waitFor();
  for (const address of ['queues/%2F/held?tab=consumers', 'clients?view=slow']) {
    await visited.to(address);
    const consumer = page.getByRole('row', { name: /^tester amq\.ctag/ }).filter({ hasText: '3, without limit' });
    await consumer.getByText('Unacknowledged').waitFor();
  }
  await visited.close();
  await channel.close();
});

test('what happened is known whichever page was open, with who did it', async () => {
  await channel.assertExchange('eventful', 'topic');
  await channel.assertQueue('eventful');
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await page.getByText('Longest queues').waitFor();
  // Events are kept from when the page hears of them.
  await visited.to('queues/%2F/eventful?tab=activity');
  await page.getByText(/ since \d\d:\d\d/).waitFor();
  await visited.to('now');
  await channel.bindQueue('eventful', 'eventful', 'a.b');
  // Time for the event to come while this page is open, which does not show it. It may come later without harm.
  await page.waitForTimeout(1_500);
  await visited.to('queues/%2F/eventful?tab=activity');
  const event = page.getByRole('row', { name: /Binding created/ });
  await event.getByRole('cell', { name: 'guest', exact: true }).waitFor();
  await event.getByText('routing key: a.b').waitFor();
  await visited.close();
});

test('a message is published to a queue from its own page', async () => {
  await channel.assertQueue('mailbox');
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues/%2F/mailbox');
  await page.getByRole('button', { name: 'Publish…' }).click();
  const dialog = page.getByRole('dialog');
  await dialog.getByText('It would go to one queue').waitFor();
  await dialog.getByLabel('Body', { exact: true }).fill('{"from":"here"}');
  await dialog.getByRole('button', { name: 'Publish', exact: true }).click();
  // What is said about it covers nothing. It comes first, because it goes by itself.
  const notice = await page.getByText('Published', { exact: true }).boundingBox();
  const main = await page.locator('main').boundingBox();
  assert.ok(main.y + main.height <= notice.y, 'the notice lies on the page');
  await page.getByRole('cell', { name: '{"from":"here"}' }).waitFor();
  // Its age goes on without any news.
  await page.getByTitle('Pause live values').click();
  const age = page.getByRole('row', { name: /from/ }).getByRole('time');
  // Twice: an answer that was on its way may have it drawn anew once.
  for (let n = 0; n < 2; n += 1) {
    const before = await age.textContent();
    await becomes(async () => (await age.textContent()) !== before, true, `its age stays ${before}`);
  }
  await visited.close();
});

test('letters that are searched for go back from where they are, with a word about who would reject them again', async () => {
  await channel.assertExchange('dead three', 'fanout');
  await channel.assertQueue('found letters');
  await channel.bindQueue('found letters', 'dead three', '');
  await channel.assertQueue('picky', { arguments: { 'x-dead-letter-exchange': 'dead three' } });
  for (const tenant of ['a', 'b', 'a']) channel.sendToQueue('picky', Buffer.from(tenant), { headers: { tenant } });
  await channel.waitForConfirms();
  await channel.consume('picky', (message) => message && channel.reject(message, false));
  await holds(broker.http, 'found letters', 3);
  const visited = await visit(browser, broker.url);
  const { page } = visited;
  await visited.to('queues/%2F/found%20letters');
  await page.getByPlaceholder('Headers: tenant=a').fill('tenant=a');
  await page.getByRole('button', { name: 'Search' }).click();
  await page.getByText('2 of 3 messages.').waitFor();
  await page.getByRole('button', { name: 'Send letters back…' }).click();
  const dialog = page.getByRole('dialog');
  await dialog.getByText('tenant: a').waitFor();
  await dialog.getByText('2 messages would go to').waitFor();
  await dialog.getByText('Still consuming there').waitFor();
  await dialog.getByText('tester').waitFor();
  await visited.close();
  await channel.close();
});

test('what is not there can be declared, and a first program knows the port', async () => {
  await call('PUT', 'vhosts/empty', {});
  const visited = await visit(browser, broker.url, { isRefused: true });
  const { page } = visited;
  await visited.to('exchanges/empty/missing');
  await page.getByRole('link', { name: 'Declare it…' }).click();
  assert.equal(await page.getByRole('dialog').getByLabel('Name').inputValue(), 'missing');
  await page.getByRole('button', { name: 'Declare', exact: true }).click();
  await page.getByRole('heading', { name: 'missing' }).waitFor();
  assert.equal((await call('GET', 'exchanges/empty/missing')).type, 'topic');
  await page.getByRole('combobox', { name: 'Virtual host' }).selectOption('empty');
  await visited.to('queues');
  await page.getByText(`"amqp://guest:guest@127.0.0.1:${broker.amqp}/"`).waitFor();
  await visited.close();
  await call('DELETE', 'vhosts/empty');
});

test('the first walk of the documentation, from an empty page to a dead letter that is back', async (context) => {
  const fresh = await Broker.start();
  context.after(() => fresh.remove());
  const visited = await visit(browser, fresh.url);
  const { page } = visited;
  const dialog = page.getByRole('dialog');
  const menu = (name) => page.getByRole('navigation', { name: 'Pages' }).getByRole('link', { name }).click();
  const declare = async (kind, name, type) => {
    await menu(`${kind}s`);
    await page.getByRole('button', { name: `Declare a${kind === 'Queue' ? '' : 'n'} ${kind.toLowerCase()}` }).click();
    await dialog.getByLabel('Name').fill(name);
    if (type) await dialog.getByLabel('Type').selectOption(type);
    await dialog.getByRole('button', { name: 'Declare', exact: true }).click();
    await page.getByRole('heading', { name, exact: true }).waitFor();
  };
  const bind = async (queue, key) => {
    await page.getByRole('link', { name: /^Bindings/ }).click();
    await page.getByText('Bind a queue or an exchange').click();
    await page.getByLabel('Name', { exact: true }).fill(queue);
    await page.getByLabel('Routing key').fill(key);
    await page.getByRole('button', { name: 'Bind', exact: true }).click();
    await page.getByRole('cell', { name: queue }).waitFor();
  };
  await page.getByRole('heading', { name: 'All is well' }).waitFor();
  await declare('Queue', 'orders');
  await page.getByText('Nobody consumes.').waitFor();
  await declare('Exchange', 'shop');
  await bind('orders', 'order.#');
  await page.getByRole('link', { name: 'Publish', exact: true }).click();
  // The form for bindings has a routing key as well.
  await page.getByText('It would go nowhere').waitFor();
  await page.getByLabel('Routing key').fill('order.new');
  await page.getByText('It would go to one queue').waitFor();
  await page.getByLabel('Body', { exact: true }).fill('{"id":1}');
  await page.getByRole('button', { name: 'Publish', exact: true }).click();
  await page.getByText('Published', { exact: true }).waitFor();
  await page.getByRole('link', { name: 'orders' }).first().click();
  await page.getByRole('cell', { name: '{"id":1}' }).click();
  await page.getByText('"id": 1').waitFor();

  await declare('Queue', 'letters');
  await declare('Exchange', 'dead', 'fanout');
  await bind('letters', '');
  await menu('Policies');
  await page.getByRole('button', { name: 'Add a policy' }).click();
  await dialog.getByLabel('Name', { exact: true }).fill('keep-letters');
  await dialog.getByLabel('Pattern').fill('^orders$');
  await dialog.getByRole('combobox', { name: 'Add' }).selectOption('dead-letter-exchange');
  await dialog.getByLabel('Value of dead-letter-exchange').fill('dead');
  await dialog.getByText('1 object would change').waitFor();
  await dialog.getByRole('button', { name: 'Save' }).click();
  await dialog.waitFor({ state: 'detached' });

  const client = await amqp.connect(`amqp://guest:guest@127.0.0.1:${fresh.amqp}`);
  const own = await client.createConfirmChannel();
  own.nack(await own.get('orders'), false, false);
  await own.close();
  await client.close();
  await menu('Now');
  await page.getByRole('link', { name: 'See why' }).click();
  await page.getByRole('cell', { name: 'Rejected' }).waitFor();
  await page.getByRole('button', { name: 'Send back…' }).click();
  await dialog.getByText('1 message would go to').waitFor();
  await dialog.getByRole('button', { name: 'Send back', exact: true }).click();
  await page.getByText('Done', { exact: true }).waitFor();
  await page.getByText('There are no dead letters here.').waitFor();
  await holds(fresh.http, 'orders', 1);
  await visited.close();
});
