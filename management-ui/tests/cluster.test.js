// Several nodes that are one broker: how they are, from the page of any of them, while some come and go.

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import amqp from 'amqplib';
import { api } from './shop.js';
import { launch, seriousFindings, tooWide, visit } from './support/browser.js';
import { Cluster } from './support/cluster.js';

let cluster;
let browser;
before(async () => {
  [cluster, browser] = await Promise.all([Cluster.start(), launch()]);
  await api(cluster.nodes.a.http, 'PUT', 'queues/%2F/jobs', { arguments: { 'x-queue-type': 'quorum' } });
});
after(async () => {
  await browser?.close();
  await cluster?.remove();
});

/** All are there, count, and have told of themselves. */
const isWhole = (nodes) =>
  nodes.length === 3 && nodes.every((node) => 'uptime' in node && node.cluster_part !== 'learner');

/** The names of the node that leads and of the others, once all are there. */
async function parts() {
  const nodes = await cluster.until('a', isWhole);
  return nodes.map((node) => node.name.replace('rabbit@', ''));
}

const rowOf = (page, name) => page.getByRole('row', { name: new RegExp(`^rabbit@${name} `) });

/** Takes a node out of service with POST, and back with DELETE. */
const maintenance = (method, name) => api(cluster.nodes[name].http, method, `warren/maintenance?node=rabbit%40${name}`);

/** The next test finds all in service, also in what the node that leads has heard. */
async function backIntoService(leader, ...names) {
  for (const name of names) await maintenance('DELETE', name);
  await cluster.until(leader, (nodes) => !nodes.some((node) => node.being_drained));
}

const noticeOf = (page, text) => page.getByRole('status').filter({ hasText: text });

test('the page of any node has all of them, each with what is its own', async () => {
  const [leader, follower, other] = await parts();
  const visited = await visit(browser, cluster.url(follower));
  const { page } = visited;
  await page.getByRole('heading', { name: 'All is well' }).waitFor();
  await rowOf(page, other).getByText('Running').waitFor();
  await page.getByRole('navigation', { name: 'Pages' }).getByRole('link', { name: 'Nodes', exact: true }).click();
  await page.getByText('All 3 nodes are there').waitFor();
  await rowOf(page, leader).getByText('Leads').waitFor();
  await rowOf(page, follower).getByText('Follows').waitFor();
  await page.getByText('Balancing is off').waitFor();
  const addressOf = (name) => page.getByRole('cell', { name: `127.0.0.1:${cluster.nodes[name].amqp}`, exact: true });
  await page.getByText('What takes memory').waitFor();
  await addressOf(leader).waitFor();
  // Anywhere in its row.
  await rowOf(page, other).getByText('Follows').click();
  await page.getByText('It has a copy of everything').waitFor();
  await addressOf(other).waitFor();
  assert.equal(await addressOf(leader).count(), 0);
  assert.equal(await page.getByText('What takes memory').count(), 0);
  await page.getByText('Memory in MiB', { exact: true }).waitFor();
  await page
    .getByText(/B\/s sent, .*B\/s received$/)
    .nth(1)
    .waitFor();
  await visited.to('queues/%2F/jobs');
  for (const member of [`${leader} leads`, follower, other]) {
    await page.getByText(`rabbit@${member}`, { exact: true }).waitFor();
  }
  // A link of RabbitMQ's interface.
  await page.goto(`${cluster.url(follower)}/#/nodes/rabbit%40${other}`);
  await addressOf(other).waitFor();
  await visited.close();
});

test('the settings are those of the node whose page it is, or of one that is chosen', async () => {
  const [leader, follower, other] = await parts();
  const visited = await visit(browser, cluster.url(follower));
  const { page } = visited;
  await visited.to('settings?find=node.name');
  const shows = (name) => page.getByRole('cell', { name: `"${name}"`, exact: true }).waitFor();
  await shows(follower);
  for (const name of [other, leader]) {
    await page.getByRole('radio', { name: `rabbit@${name}` }).click();
    await shows(name);
  }
  await visited.close();
});

test('a node is taken out of service and back, from the page of another one', async () => {
  const [leader, follower, other] = await parts();
  for (const name of [other, leader]) {
    // Requests that are under way end when another node takes the lead.
    const visited = await visit(browser, cluster.url(follower), { isRefused: name === leader });
    const { page } = visited;
    await page.goto(`${cluster.url(follower)}/#/nodes/rabbit%40${name}`);
    await page.getByRole('button', { name: 'Take it out of service…' }).click();
    const dialog = page.getByRole('dialog');
    await dialog.getByText('those of other nodes stay').waitFor();
    await dialog.getByRole('button', { name: 'Take it out of service' }).click();
    await cluster.until('a', (nodes) => isWhole(nodes) && nodes[0].name !== `rabbit@${name}`);
    await rowOf(page, name).getByText('In maintenance').waitFor();
    // The list may hear of it before the dialog has its answer, and the page's node before another one.
    await dialog.waitFor({ state: 'detached' });
    await cluster.until(leader, (nodes) => nodes.filter((node) => node.being_drained).length === 1);
    await page.locator('main:not(.lost)').waitFor();
    assert.deepEqual(await seriousFindings(page), []);
    await page.getByRole('button', { name: 'Take it back into service' }).click();
    await rowOf(page, name).getByText('Running').waitFor();
    await visited.close();
  }
});

test('whatever keeps clients from a node is shown, and ended by one button', async () => {
  const [leader, follower] = await parts();
  const visited = await visit(browser, cluster.url(leader));
  const { page } = visited;
  await visited.to(`nodes/rabbit%40${follower}`);
  for (const [state, ...paths] of [
    ['No new clients', 'listeners/suspended'],
    ['In maintenance', 'listeners/suspended', 'maintenance'],
    ['Stopped', 'maintenance', 'app/stopped'],
  ]) {
    for (const path of paths) await api(cluster.nodes[leader].http, 'POST', `warren/${path}?node=rabbit%40${follower}`);
    await rowOf(page, follower).getByText(state).waitFor();
    await page.getByText(paths.length > 1 ? `rabbit@${follower} is out of service` : 'All 3 nodes are there').waitFor();
    await page.getByRole('button', { name: 'Take it back into service' }).click();
    await rowOf(page, follower).getByText('Running').waitFor();
  }
  await visited.close();
});

test('clients are shown with their node, and not as being at work while that is away', async (t) => {
  const [leader, frozen] = await parts();
  const { amqp: port, process } = cluster.nodes[frozen];
  const client = await amqp.connect(`amqp://127.0.0.1:${port}`, { clientProperties: { connection_name: 'worker' } });
  client.on('error', () => {});
  await (await client.createChannel()).consume('jobs', () => {});
  t.after(async () => {
    process.kill('SIGCONT');
    await client.close().catch(() => {});
  });
  const visited = await visit(browser, cluster.url(leader));
  const { page } = visited;
  await visited.to('clients');
  await page.getByTitle('worker').click();
  await page.getByText(`guest in /, on rabbit@${frozen}`).waitFor();
  await page.getByRole('radio', { name: 'Node' }).click();
  await page.getByText(`rabbit@${frozen}`, { exact: true }).waitFor();
  process.kill('SIGSTOP');
  await page.getByText('Its node is away').click();
  await page.getByText('Nothing is heard of its channels.').waitFor();
  await visited.to('clients?view=slow');
  await page.getByRole('row', { name: /^worker .* Its node is away/ }).waitFor();
  await visited.close();
});

test('only the last node in service is taken out of it with a warning that nobody can connect', async (t) => {
  const [leader, follower, other] = await parts();
  t.after(() => backIntoService(leader, follower, other));
  const visited = await visit(browser, cluster.url(leader));
  const { page } = visited;
  await visited.to(`nodes/rabbit%40${leader}`);
  const dialog = page.getByRole('dialog', { name: `Take rabbit@${leader} out of service?` });
  const questionWithout = async (name) => {
    await maintenance('POST', name);
    await rowOf(page, name).getByText('In maintenance').waitFor();
    await page.getByRole('button', { name: 'Take it out of service…' }).click();
    const text = await dialog.innerText();
    await dialog.getByRole('button', { name: 'Cancel' }).click();
    return text;
  };
  assert.doesNotMatch(await questionWithout(follower), /nobody can connect/);
  assert.match(await questionWithout(other), /No other node takes clients: nobody can connect then/);
  await visited.close();
});

test('an error is told though its form has gone while the request was under way', async (t) => {
  const [leader, follower] = await parts();
  t.after(() => backIntoService(leader, follower));
  await maintenance('POST', follower);
  const visited = await visit(browser, cluster.url(leader), { isRefused: (_, url) => url.includes('/maintenance') });
  const { page } = visited;
  await visited.to(`nodes/rabbit%40${follower}`);
  let hold;
  const held = new Promise((resolve) => (hold = resolve));
  await page.route('**/api/warren/maintenance?*', hold);
  await page.getByRole('button', { name: 'Take it back into service' }).click();
  await page.getByRole('button', { name: 'Working…' }).waitFor();
  // Somebody else is quicker.
  await maintenance('DELETE', follower);
  await page.getByRole('button', { name: 'Working…' }).waitFor({ state: 'detached' });
  await (await held).abort();
  await noticeOf(page, `Taking rabbit@${follower} back into service may have taken effect: no answer`).waitFor();
  await visited.close();
});

test('a node with other data is not shown as one that is merely away', async () => {
  const [leader, , apart] = await parts();
  const replace = async (options) => {
    await cluster.kill(apart);
    await cluster.lose(apart);
    await cluster.startAgain(apart, options);
  };
  await replace({ known: [apart], secret: 'its own' });
  await cluster.until(apart, (nodes) => nodes[0].cluster_part === 'leader');
  await cluster.kill(apart);
  await cluster.startAgain(apart);
  await cluster.until(leader, (nodes) => nodes.some((node) => node.has_other_data));
  const visited = await visit(browser, cluster.url(leader));
  const { page } = visited;
  await visited.to(`nodes/rabbit%40${apart}`);
  await page.getByText(`rabbit@${apart} runs with other data`).waitFor();
  await rowOf(page, apart).getByText('Other data').waitFor();
  await page.getByText('Find out whose data is wanted').waitFor();
  await visited.close();
  await replace();
});

test('a node is made to lead', async () => {
  const [, follower, chosen] = await parts();
  // Requests that are under way end when another node takes the lead.
  const visited = await visit(browser, cluster.url(follower), { isRefused: true });
  const { page } = visited;
  await page.goto(`${cluster.url(follower)}/#/nodes/rabbit%40${chosen}`);
  await page.getByRole('button', { name: 'Have it lead…' }).click();
  await page.getByRole('dialog').getByRole('button', { name: 'Have it lead' }).click();
  await rowOf(page, chosen).getByText('Leads').waitFor();
  await page.getByRole('button', { name: 'Have it lead…' }).waitFor({ state: 'detached' });
  await page.getByText(`rabbit@${chosen} leads now`).waitFor();
  await visited.close();
});

test('the page says so when a node that was asked to lead has not taken over', async () => {
  const [leader, , chosen] = await parts();
  const visited = await visit(browser, cluster.url(leader));
  const { page } = visited;
  // The broker agrees, and nothing comes of it.
  await page.route('**/api/nodes/*/lead', (route) => route.fulfill({ status: 204 }));
  await visited.to(`nodes/rabbit%40${chosen}`);
  await page.getByRole('button', { name: 'Have it lead…' }).click();
  await page.getByRole('dialog').getByRole('button', { name: 'Have it lead' }).click();
  await noticeOf(page, `rabbit@${chosen} has not taken over: the log of the node that leads says more`)
    .locator('.failure')
    .waitFor();
  await visited.close();
});

test('a node that is not to vote is shown so, and let vote again', async () => {
  const [, follower, other] = await parts();
  await api(cluster.nodes[follower].http, 'DELETE', `queues/quorum/replicas/on/rabbit%40${other}/shrink`);
  const visited = await visit(browser, cluster.url(follower));
  const { page } = visited;
  await page.goto(`${cluster.url(follower)}/#/nodes/rabbit%40${other}`);
  await rowOf(page, other).getByText('Non-voter').waitFor();
  await page.getByRole('button', { name: 'Let it vote' }).click();
  await rowOf(page, other).getByText('Follows').waitFor();
  await visited.close();
});

test('a node that is away is seen at once, and taken out after a word about what follows', async () => {
  const [, follower, lost] = await parts();
  const { http } = cluster.nodes[follower];
  await api(http, 'PUT', 'users/watcher', { password: 'watcher', tags: 'monitoring' });
  await api(http, 'PUT', 'permissions/%2F/watcher', { configure: '^$', write: '^$', read: '.*' });
  // The page of the node may ask about it in the moment in which it is taken out.
  const isRefused = (text, url) => text.includes('status of 404') && url.includes(`rabbit%40${lost}`);
  const visited = await visit(browser, cluster.url(follower), { isRefused });
  const { page } = visited;
  await page.getByRole('heading', { name: 'All is well' }).waitFor();
  await cluster.kill(lost);
  await page.getByRole('link', { name: 'Nodes 1 away' }).waitFor({ timeout: 5_000 });
  await rowOf(page, lost).getByText('Away').waitFor();
  await visited.to('queues/%2F/jobs');
  await page.getByText(`rabbit@${lost} is away`).waitFor();
  await visited.to('now');
  const concern = page.getByRole('listitem').filter({ hasText: `rabbit@${lost} is away` });
  await concern.getByRole('link', { name: 'Open node' }).click();
  await page
    .getByText(`The others go on without rabbit@${lost}. If one more goes away, nothing can be written`)
    .waitFor();
  await page.getByRole('heading', { name: 'Memory in MiB, until it went away' }).waitFor();

  for (const colorScheme of ['light', 'dark']) {
    const watched = await visit(browser, cluster.url(follower), { user: 'watcher:watcher', colorScheme });
    for (const address of ['now', 'node', 'queues/%2F/jobs']) {
      await watched.to(address);
      await watched.page.locator('main').getByText(/away/).first().waitFor();
      assert.deepEqual(await seriousFindings(watched.page), [], address);
      if (colorScheme === 'light') assert.deepEqual(await tooWide(watched.page), [], address);
    }
    await watched.to('node');
    assert.ok(await watched.page.getByRole('button', { name: 'Take it out of the cluster…' }).isDisabled());
    await watched.close();
  }

  await page.getByRole('button', { name: 'Take it out of the cluster…' }).click();
  const dialog = page.getByRole('dialog');
  await dialog.getByText(`rabbit@${lost}, which can only come back with an empty data directory`).waitFor();
  await dialog.getByText('2 nodes are left then. If one goes away, nothing can be written').waitFor();
  await dialog.getByRole('button', { name: 'Take it out' }).click();
  await page.getByText('Both nodes are there').waitFor();
  assert.equal(await rowOf(page, lost).count(), 0);
  await cluster.until(follower, (nodes) => nodes.length === 2);
  // As the dialog says.
  await cluster.lose(lost);
  await cluster.startAgain(lost);
  await page.getByText('All 3 nodes are there').waitFor();
  await visited.close();
});

test('the page of a node that was taken out says so, and does not advise to go on alone', async (t) => {
  const [leader, , out] = await parts();
  await cluster.kill(out);
  t.after(async () => {
    // As the page says.
    await cluster.kill(out);
    await cluster.lose(out);
    await cluster.startAgain(out);
    await cluster.until(out, (nodes) => isWhole(nodes) && nodes.every((node) => node.cluster_part !== 'outside'));
  });
  await cluster.until(leader, (nodes) => nodes.some((node) => !node.running));
  await api(cluster.nodes[leader].http, 'DELETE', `nodes/rabbit%40${out}`);
  await cluster.until(leader, (nodes) => nodes.length === 2);
  await cluster.startAgain(out);
  await cluster.until(out, (nodes) => nodes.some((node) => node.cluster_part === 'outside'));
  const visited = await visit(browser, cluster.url(out), { isRefused: true });
  const { page } = visited;
  await page.getByRole('heading', { name: 'This node does not belong to the cluster' }).waitFor();
  await page.getByText('is to come back, start it with an empty data directory').waitFor();
  assert.equal(await page.getByText('force_boot').count(), 0);
  await visited.close();
});

test('the page goes on when another node leads, and says so when most are away', async () => {
  const [leader, follower, other] = await parts();
  const visited = await visit(browser, cluster.url(follower), { isRefused: true });
  const { page } = visited;
  await visited.to('node');
  await rowOf(page, leader).getByText('Leads').waitFor();
  await cluster.kill(leader);
  await rowOf(page, leader).getByText('Away').waitFor({ timeout: 10_000 });
  await page.getByRole('cell', { name: 'Leads' }).waitFor();
  // One answer may tell of the nodes before the page has all that it asked for again.
  await page.getByText('The broker does not answer.').waitFor({ state: 'detached' });
  await cluster.kill(other);
  const heading = (on) => on.getByRole('heading', { name: 'No node leads' });
  await heading(page).waitFor();
  // Whoever is called only now can sign in.
  const late = await visit(browser, cluster.url(follower), { isRefused: true });
  await heading(late.page).waitFor();
  await rowOf(late.page, other).getByText('Away').waitFor();
  await late.page.getByRole('row', { name: 'jobs / quorum 0' }).waitFor();
  assert.deepEqual(await seriousFindings(late.page), []);
  assert.deepEqual(await tooWide(late.page), []);
  assert.equal(await late.page.getByRole('cell', { name: 'Follows' }).count(), 0);
  await late.to('logs');
  await late.page.getByText('Nothing can be shown until log.file is set').waitFor();
  await late.to('access');
  await late.page.getByText('No messages go in or out').waitFor();
  await late.page.getByRole('row', { name: /^guest / }).waitFor();
  await late.close();
  await cluster.startAgain(other);
  await heading(page).waitFor({ state: 'detached' });
  await cluster.startAgain(leader);
  await page.getByText('All 3 nodes are there').waitFor();
  await visited.close();
});

test('nodes that have said little, do not count or are in trouble', async () => {
  const [leads, follows, third] = await cluster.until('a', isWhole);
  const { name, running, cluster_part, cluster_address } = third;
  const nodes = [
    { ...leads, log_live_bytes: 400 << 20, balance_after: 300_000 },
    { ...follows, disk_free_alarm: true, entries_behind: 500, log_live_bytes: 100 << 20 },
    { name, running, cluster_part, cluster_address, entries_behind: 0 },
    { ...follows, name: 'rabbit@d', cluster_part: 'learner', entries_behind: 12_345, log_live_bytes: 400 << 20 },
    { name: 'rabbit@e', running: false, cluster_part: 'voter', cluster_address, entries_behind: 0 },
  ];
  const visited = await visit(browser, cluster.url('a'), { isRefused: true });
  const { page } = visited;
  // Without a stream the page asks for each thing.
  await page.route('**/api/events/stream*', (route) => route.fulfill({ status: 404 }));
  await page.route(/api\/nodes(\?|$)/, (route) => route.fulfill({ json: nodes }));
  await page.reload();
  await visited.to('node');
  await page.getByText(`Away: rabbit@e. Too few voters can write now: ${follows.name} is short of disk.`).waitFor();
  await page.getByText(/Balancing is on: .* for 5 min/).waitFor();
  const short = (node) => node.name.replace('rabbit@', '');
  await rowOf(page, short(follows)).getByText('Short of disk').waitFor();
  await rowOf(page, 'd').getByText('Does not count').waitFor();
  await rowOf(page, 'd').getByRole('cell', { name: '12,345 entries' }).waitFor();
  await rowOf(page, 'd').getByText('Catching up').waitFor();
  await rowOf(page, short(follows)).getByRole('cell', { name: '≈ 300 MiB' }).waitFor();
  // It may lack anything: it has not told how far it was.
  await rowOf(page, 'e').getByRole('cell', { name: '–' }).first().waitFor();
  assert.equal(await rowOf(page, 'e').getByRole('cell', { name: '0', exact: true }).count(), 0);
  await rowOf(page, short(third)).getByText('Running').click();
  await page.getByText('It has only just come').waitFor();
  await visited.close();
});
