// Signing in with OAuth 2, the whole way: this page, a provider, the broker that takes its tokens.

import assert from 'node:assert/strict';
import { after, before, beforeEach, test } from 'node:test';
import { api } from './shop.js';
import { Broker } from './support/broker.js';
import { launch, seriousFindings, visit } from './support/browser.js';
import { Provider } from './support/provider.js';
import { PathProxy } from './support/proxy.js';
import { becomes } from './support/wait.js';

const CLIENT = {
  id: 'mq-page',
  secret: 's3cret',
  redirects: /^http:\/\/[\w.:]+(\/mq)?\/js\/oidc-oauth\/login-callback\.html$/,
};

let provider;
let broker;
let browser;

const settings = () => ({
  'auth.backends': 'internal,oauth2',
  'oauth2.resource_server_id': 'rabbitmq',
  'oauth2.issuers': provider.url,
  'management.oauth_enabled': true,
  'management.oauth_client_id': CLIENT.id,
  'management.oauth_client_secret': CLIENT.secret,
});

before(async () => {
  provider = await Provider.start(CLIENT);
  broker = await Broker.start(settings());
  // Pages of other hosts than this one have no part of Web Crypto but random numbers, unless they have https.
  browser = await launch('--host-resolver-rules=MAP broker.test 127.0.0.1');
  for (const name of ['orders.eu', 'payments']) await api(broker.http, 'PUT', `queues/%2F/${name}`, {});
});
after(async () => {
  await browser?.close();
  await broker?.remove();
  await provider?.stop();
});
beforeEach(() =>
  Object.assign(provider, { lifetime: 300, renews: true, audience: 'rabbitmq', logins: [], logouts: [], issuedAt: [] }),
);

const open = (options = {}, base = broker.url) =>
  visit(browser, base, { user: '', provider: provider.url, ...options });

async function signIn({ page }, user) {
  await page.getByRole('button', { name: 'Sign in with OAuth 2' }).click();
  await page.getByRole('link', { name: user ? `I am ${user}` : 'Cancel' }).click();
}

/** Ends when the provider has sent the user back: the page offers to sign in before it has left for there. */
const signOut = async ({ page }, user) => {
  await page.getByTitle(new RegExp(`^${user}:`)).click();
  await Promise.all([page.waitForEvent('load'), page.getByRole('button', { name: 'Sign out' }).click()]);
};

test('there and back: the page where the user was, with what they may do, until they sign out here and there', async () => {
  const visited = await open();
  const { page } = visited;
  await page.getByLabel('Password').waitFor();
  assert.deepEqual(await seriousFindings(page), []);
  await visited.to('queues?find=orders');
  await signIn(visited, 'ann');
  await page.getByRole('link', { name: 'orders.eu' }).waitFor();
  assert.equal(page.url(), `${broker.url}/#/queues?find=orders`);
  // It is this tab's alone, and still there after a reload.
  assert.equal(await page.evaluate(() => JSON.stringify(localStorage).includes('Bearer')), false);
  await page.reload();
  await page.getByRole('link', { name: 'orders.eu' }).waitFor();
  await visited.to('access');
  await page
    .getByRole('link', { name: 'guest' })
    .or(page.getByRole('cell', { name: 'guest' }))
    .first()
    .waitFor();
  await visited.to('api');
  await signOut(visited, 'ann');
  await page.getByRole('button', { name: 'Sign in with OAuth 2' }).waitFor();
  await page.waitForURL(`${broker.url}/`);
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  const [logout] = provider.logouts;
  assert.equal(logout.post_logout_redirect_uri, `${broker.url}/`);
  assert.equal(logout.id_token_hint.split('.').length, 3);
  assert.equal(provider.revoked.length, 1);
  await visited.close();
});

test('whoever signs in sees and does what their token allows', async () => {
  const visited = await open({ isRefused: true });
  const { page } = visited;
  await signIn(visited, 'bob');
  await page.getByText('Longest queues').waitFor();
  await visited.to('access');
  await page
    .getByText(/administrator/)
    .first()
    .waitFor();
  await visited.to('queues/%2F/orders.eu');
  await page.getByRole('heading', { name: 'orders.eu' }).waitFor();
  const token = await page.evaluate(() => JSON.parse(sessionStorage.getItem('warren.session')).authorization);
  const ask = (method, path) => fetch(`${broker.url}/api/${path}`, { method, headers: { authorization: token } });
  assert.equal((await ask('GET', 'users')).status, 401);
  assert.equal((await ask('DELETE', 'queues/%2F/orders.eu')).status, 401);
  await visited.close();
});

test('tokens are renewed before they end, and a login that ends says so', async () => {
  provider.lifetime = 5;
  const visited = await open({ isRefused: true });
  const { page } = visited;
  const before = provider.renewals;
  await signIn(visited, 'ann');
  await page.getByText('Longest queues').waitFor();
  for (const more of [1, 2, 3]) await becomes(() => provider.renewals >= before + more, true, 'no renewal');
  // By the provider's clock: the page may be seen long after it got its first token.
  assert.ok(provider.issuedAt[3] - provider.issuedAt[0] > 5_000);
  await page.getByText('Longest queues').waitFor();
  // What is new after the first token has ended is seen with the others.
  await api(broker.http, 'PUT', 'queues/%2F/orders.new', {});
  await visited.to('queues?find=orders.new');
  await page.getByRole('link', { name: 'orders.new' }).waitFor();
  provider.renews = false;
  await page.getByText(/Your login has ended|no longer accepts your token/).waitFor();
  await page.getByRole('button', { name: 'Sign in with OAuth 2' }).waitFor();
  await visited.close();
});

test('a token that ended while the machine slept is renewed when it is refused, and the provider is back', async () => {
  const visited = await open({ isRefused: true });
  const { page } = visited;
  await signIn(visited, 'ann');
  await page.getByText('Longest queues').waitFor();
  const ended = provider.token('ann', { exp: Math.floor(Date.now() / 1000) - 60 });
  // At the beginning of the next page: this one writes its own token there now and then.
  await page.addInitScript((ended) => {
    const session = JSON.parse(sessionStorage.getItem('warren.session'));
    sessionStorage.setItem('warren.session', JSON.stringify({ ...session, authorization: `Bearer ${ended}` }));
  }, ended);
  const before = provider.renewals;
  await provider.stop();
  await page.reload();
  await page.getByText('the provider gives no answer').first().waitFor();
  await provider.startAgain();
  // Headings are there before any answer. A queue is shown only to somebody whose token is taken.
  await page.getByRole('link', { name: 'orders.eu', exact: true }).first().waitFor();
  assert.equal(provider.renewals, before + 1);
  await visited.close();
});

test('a tab and its copy both go on with a refresh token that is good for once', async () => {
  provider.lifetime = 5;
  const visited = await open({ isRefused: true });
  const { page } = visited;
  await signIn(visited, 'ann');
  await page.getByText('Longest queues').waitFor();
  const [copy] = await Promise.all([page.waitForEvent('popup'), page.evaluate(() => void open(location.href))]);
  const before = provider.renewals;
  await becomes(() => provider.renewals >= before + 3, true, 'no renewal');
  for (const tab of [page, copy]) await tab.getByRole('link', { name: 'orders.eu', exact: true }).first().waitFor();
  await visited.close();
});

test('a tab follows the tags of its user, and shows nothing as well that it is refused', async () => {
  await api(broker.http, 'PUT', 'users/changing', { password: 'secret', tags: 'administrator' });
  const { password_hash } = await api(broker.http, 'GET', 'users/changing');
  const tag = (tags) => api(broker.http, 'PUT', 'users/changing', { password_hash, tags });
  await api(broker.http, 'PUT', 'permissions/%2F/changing', { configure: '', write: '', read: '' });
  const visited = await open({ user: 'changing:secret', isRefused: true });
  const { page } = visited;
  await page.getByRole('heading', { name: 'Node', exact: false }).waitFor();
  await tag('management');
  await page.getByRole('heading', { name: 'Node', exact: false }).waitFor({ state: 'detached' });
  await page.route(/api\/(attention|events)/, (route) => route.fulfill({ status: 500, body: 'broken' }));
  await visited.to('queues');
  await visited.to('now');
  await page.getByText('It is not known how the broker is').waitFor();
  await page.getByText('is not kept up to date').waitFor();
  await tag('');
  await page.getByText('changing has none of the tags that open this page any more').waitFor();
  await visited.close();
});

test('how to sign in is asked until the broker says it', async () => {
  const visited = await open({ isRefused: true });
  const { page } = visited;
  await page.route(/api\/auth$/, (route) => route.fulfill({ status: 502, body: '' }));
  await page.reload();
  await page.getByText('Asking how to sign in did not work').waitFor();
  assert.equal(await page.getByLabel('Password').count(), 0);
  await page.unrouteAll();
  await page.getByRole('button', { name: 'Sign in with OAuth 2' }).waitFor();
  await visited.close();
});

test('whoever is not signed in is told why', async () => {
  const visited = await open({ isRefused: true });
  const { page } = visited;
  await signIn(visited, '');
  await page.getByText('did not sign you in: access was denied (You said no)').waitFor();
  assert.equal(page.url(), `${broker.url}/`);
  // Without a tag; then the provider is asked to ask anew who it is.
  await signIn(visited, 'eve');
  await page.getByText('your token has none of the tags that open this page').waitFor();
  assert.deepEqual(
    provider.logins.map((login) => login.prompt),
    [undefined, undefined],
  );
  provider.audience = 'another';
  await signIn(visited, 'ann');
  await page.getByText('the broker refuses its token').waitFor();
  assert.equal(provider.logins.at(-1).prompt, 'login');
  await provider.stop();
  await page.getByRole('button', { name: 'Sign in with OAuth 2' }).click();
  await page.getByText(`${provider.url} cannot sign you in now: the provider gives no answer`).waitFor();
  await provider.startAgain();
  provider.audience = 'rabbitmq';
  await signIn(visited, 'ann');
  await page.getByText('Longest queues').waitFor();
  await visited.close();
});

test('an answer to nobody’s question signs nobody in', async () => {
  const visited = await open({ isRefused: true });
  const { page } = visited;
  const foreign = 'code=stolen&state=made-up';
  await page.goto(`${broker.url}/js/oidc-oauth/login-callback.html?${foreign}`);
  await page.getByText('not the answer to a sign-in that this tab has begun').waitFor();
  assert.equal(page.url(), `${broker.url}/`);
  // Neither does one with another state while a sign-in is under way.
  await page.getByRole('button', { name: 'Sign in with OAuth 2' }).click();
  const link = page.getByRole('link', { name: 'I am ann' });
  const address = await link.evaluate((link) => link.href.replace(/state=[^&]+/, 'state=made-up'));
  await page.goto(address);
  await page.getByText('not the answer to a sign-in that this tab has begun').waitFor();
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  await visited.close();
});

test('it works below a path, and without https on another host', async (context) => {
  const proxy = await PathProxy.start(broker.url, '/mq');
  context.after(() => proxy.stop());
  const below = await open({}, proxy.url);
  await signIn(below, 'ann');
  await below.page.getByText('Longest queues').waitFor();
  assert.equal(below.page.url(), `${proxy.url}/`);
  // Another path of that host may be another broker.
  assert.deepEqual(await below.page.evaluate(() => Object.keys(sessionStorage)), ['warren.session/mq']);
  await signOut(below, 'ann');
  await below.page.getByRole('button', { name: 'Sign in with OAuth 2' }).waitFor();
  await below.close();
  assert.deepEqual(proxy.strangers, []);
  const remote = await open({}, `http://broker.test:${broker.http}`);
  assert.equal(await remote.page.evaluate(() => isSecureContext), false);
  await signIn(remote, 'ann');
  await remote.page.getByText('Longest queues').waitFor();
  await remote.close();
});

test('a portal signs people in, where passwords are switched off', async (context) => {
  const other = await Broker.start({
    ...settings(),
    'management.oauth_disable_basic_auth': true,
    'management.oauth_initiated_logon_type': 'idp_initiated',
  });
  context.after(() => other.remove());
  const visited = await open({ isRefused: true }, other.url);
  const { page } = visited;
  await page.getByRole('button', { name: 'Sign in with OAuth 2' }).waitFor();
  assert.equal(await page.getByLabel('Password').count(), 0);
  await page.goto(`${provider.url}/keys`);
  const post = (token) =>
    page.evaluate(
      ([action, token]) => {
        const form = Object.assign(document.createElement('form'), { action, method: 'post' });
        form.append(Object.assign(document.createElement('input'), { name: 'access_token', value: token }));
        document.body.append(form);
        form.submit();
      },
      [`${other.url}/login`, token],
    );
  await post(provider.token('ann'));
  await page.getByText('Longest queues').waitFor();
  assert.equal(page.url(), `${other.url}/`);
  await page.reload();
  await page.getByText('No queues yet').waitFor();
  await visited.close();
  // Where no portal is configured, none is heard.
  const body = new URLSearchParams({ access_token: provider.token('ann') });
  assert.equal((await fetch(`${broker.url}/login`, { method: 'POST', body })).status, 400);
});
