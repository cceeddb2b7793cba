// A provider of OpenID Connect that is as strict as the standards ask for. It lets no other site in (no CORS): whoever asks for
// tokens is no web page.

import { createHash, createSign, generateKeyPairSync, randomUUID } from 'node:crypto';
import { createServer } from 'node:http';

const KEY = 'key-1';
const base64url = (value) => Buffer.from(JSON.stringify(value)).toString('base64url');
const escaped = (text) => text.replaceAll('&', '&amp;').replaceAll('"', '&quot;').replaceAll('<', '&lt;');

export class Provider {
  /** The scopes of each user. */
  users = {
    ann: 'rabbitmq.tag:administrator rabbitmq.configure:*/* rabbitmq.write:*/* rabbitmq.read:*/*',
    bob: 'rabbitmq.tag:management rabbitmq.read:%2F/orders*',
    eve: 'rabbitmq.read:*/*',
  };
  audience = 'rabbitmq';
  /** Seconds that tokens hold. */
  lifetime = 300;
  /** Whether refresh tokens are taken. */
  renews = true;
  /** How often tokens were renewed. */
  renewals = 0;
  /** When tokens were given out, at a login or for a renewal. */
  issuedAt = [];
  /** The queries of all who came to log in, and of those who came to log out. */
  logins = [];
  logouts = [];
  revoked = [];

  #client;
  #server;
  #port = 0;
  #keys = generateKeyPairSync('rsa', { modulusLength: 2048 });
  #codes = new Map();
  #refreshTokens = new Map();

  static async start(client) {
    const provider = new Provider(client);
    await provider.startAgain();
    return provider;
  }

  /** `client`: its `id`, its `secret`, and `redirects`, a pattern of the addresses to which people may be sent back. */
  constructor(client) {
    this.#client = client;
  }

  get url() {
    return `http://127.0.0.1:${this.#port}`;
  }

  async startAgain() {
    this.#server = createServer((question, answer) => {
      this.#answer(question, answer).catch((error) => answer.writeHead(500).end(error.stack));
    });
    await new Promise((resolve) => this.#server.listen(this.#port, '127.0.0.1', resolve));
    this.#port = this.#server.address().port;
  }

  async stop() {
    const stopped = new Promise((resolve) => this.#server.close(resolve));
    this.#server.closeAllConnections();
    await stopped;
  }

  /** A token that the broker takes, if all is as it should be. */
  token(user, claims = {}) {
    const now = Math.floor(Date.now() / 1000);
    return this.#signed({
      sub: user,
      aud: this.audience,
      scope: this.users[user],
      exp: now + this.lifetime,
      ...claims,
    });
  }

  #signed(claims) {
    const text = `${base64url({ alg: 'RS256', typ: 'JWT', kid: KEY })}.${base64url({ iss: this.url, ...claims })}`;
    return `${text}.${createSign('RSA-SHA256').update(text).sign(this.#keys.privateKey, 'base64url')}`;
  }

  async #answer(question, answer) {
    const { pathname, searchParams } = new URL(question.url, this.url);
    const parts = [];
    for await (const part of question) parts.push(part);
    const form = new URLSearchParams(Buffer.concat(parts).toString());
    const json = (status, value) =>
      answer
        .writeHead(status, { 'content-type': 'application/json', 'cache-control': 'no-store' })
        .end(JSON.stringify(value));
    const to = (address, parameters) => {
      const url = new URL(address);
      for (const [name, value] of Object.entries(parameters)) if (value) url.searchParams.set(name, value);
      answer.writeHead(302, { location: url.href }).end();
    };
    switch (`${question.method} ${pathname}`) {
      case 'GET /.well-known/openid-configuration':
        return json(200, {
          issuer: this.url,
          jwks_uri: `${this.url}/keys`,
          authorization_endpoint: `${this.url}/login?realm=test`,
          token_endpoint: `${this.url}/token`,
          end_session_endpoint: `${this.url}/logout`,
          revocation_endpoint: `${this.url}/revoke`,
        });
      case 'GET /keys':
        return json(200, {
          keys: [{ ...this.#keys.publicKey.export({ format: 'jwk' }), kid: KEY, use: 'sig', alg: 'RS256' }],
        });
      case 'GET /login':
        this.logins.push(Object.fromEntries(searchParams));
        return this.#loginPage(searchParams, answer);
      case 'GET /chosen': {
        const { redirect_uri, state } = Object.fromEntries(searchParams);
        const user = searchParams.get('user');
        if (!user) return to(redirect_uri, { error: 'access_denied', error_description: 'You said no', state });
        const code = randomUUID();
        this.#codes.set(code, { ...Object.fromEntries(searchParams), user });
        return to(redirect_uri, { code, state, iss: this.url });
      }
      case 'POST /token': {
        const [status, told] = this.#tokens(form);
        return json(status, told);
      }
      case 'POST /revoke':
        this.revoked.push(form.get('token'));
        this.#refreshTokens.delete(form.get('token'));
        return answer.writeHead(200).end();
      case 'GET /logout':
        this.logouts.push(Object.fromEntries(searchParams));
        return to(searchParams.get('post_logout_redirect_uri'), {});
      default:
        return answer.writeHead(404).end();
    }
  }

  /** Asks who it is: a link for each user, and one for whoever does not want to. */
  #loginPage(query, answer) {
    const wrong = [
      query.get('realm') !== 'test' && 'realm',
      query.get('client_id') !== this.#client.id && 'client_id',
      query.get('response_type') !== 'code' && 'response_type',
      !query.get('scope')?.split(' ').includes('openid') && 'scope',
      !this.#client.redirects.test(query.get('redirect_uri')) && 'redirect_uri',
      query.get('code_challenge_method') !== 'S256' && 'code_challenge_method',
      !/^[\w-]{43}$/.test(query.get('code_challenge')) && 'code_challenge',
    ].filter(Boolean);
    if (wrong.length) return answer.writeHead(400).end(`wrong: ${wrong}`);
    const link = (user, text) => `<p><a href="/chosen?${escaped(`${query}&user=${user}`)}">${text}</a></p>`;
    const links = [...Object.keys(this.users).map((user) => link(user, `I am ${user}`)), link('', 'Cancel')];
    answer.writeHead(200, { 'content-type': 'text/html' });
    answer.end(`<!doctype html><title>Provider</title><link rel="icon" href="data:,">${links.join('')}`);
  }

  #tokens(form) {
    const refused = (error, description) => [400, { error, error_description: description }];
    if (form.get('client_id') !== this.#client.id || form.get('client_secret') !== this.#client.secret)
      return [401, { error: 'invalid_client', error_description: 'Invalid client or client credentials' }];
    if (form.get('grant_type') === 'refresh_token') {
      const user = this.#refreshTokens.get(form.get('refresh_token'));
      // Each is good for one renewal.
      this.#refreshTokens.delete(form.get('refresh_token'));
      if (!user || !this.renews) return refused('invalid_grant', 'Session not active');
      this.renewals += 1;
      return [200, this.#issued(user)];
    }
    if (form.get('grant_type') !== 'authorization_code') return refused('unsupported_grant_type', 'Unsupported');
    const login = this.#codes.get(form.get('code'));
    this.#codes.delete(form.get('code'));
    const challenge = createHash('sha256')
      .update(form.get('code_verifier') ?? '')
      .digest('base64url');
    if (!login || login.code_challenge !== challenge || login.redirect_uri !== form.get('redirect_uri'))
      return refused('invalid_grant', 'Code not valid');
    const exp = Math.floor(Date.now() / 1000) + this.lifetime;
    const id_token = this.#signed({ sub: login.user, aud: this.#client.id, nonce: login.nonce, exp });
    return [200, { ...this.#issued(login.user), id_token }];
  }

  #issued(user) {
    this.issuedAt.push(Date.now());
    const refresh_token = randomUUID();
    this.#refreshTokens.set(refresh_token, user);
    return { access_token: this.token(user), token_type: 'Bearer', expires_in: this.lifetime, refresh_token };
  }
}
