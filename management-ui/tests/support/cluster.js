// Three nodes that are one broker, each of which can be killed and started again.

import { spawn } from 'node:child_process';
import { mkdtemp, open, readFile, rm } from 'node:fs/promises';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { api } from '../shop.js';
import { BINARY, servePage } from './broker.js';

const READY_MS = 30_000;
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

// Below those that the system gives to connections: a node that is started again is to find its ports free.
let port = 10_000 + (process.pid % 1_000) * 20;

async function freePort() {
  for (;;) {
    port += 1;
    const probe = createServer();
    const isFree = await new Promise((resolve) => {
      probe.once('error', () => resolve(false)).listen(port, '127.0.0.1', () => resolve(true));
    });
    await new Promise((resolve) => probe.close(resolve));
    if (isFree) return port;
  }
}

export class Cluster {
  /** By name: where each node listens. */
  nodes = {};

  #directory;

  static async start() {
    const cluster = new Cluster();
    cluster.#directory = await mkdtemp(path.join(tmpdir(), 'warren-ui-'));
    for (const name of ['a', 'b', 'c'])
      cluster.nodes[name] = { peer: await freePort(), amqp: await freePort(), http: await freePort() };
    for (const name of Object.keys(cluster.nodes)) await cluster.startAgain(name);
    await cluster.until('a', (nodes) => nodes.length === 3);
    for (const node of Object.values(cluster.nodes)) node.page = await servePage(node.http);
    return cluster;
  }

  /** Where the page is that a node has. */
  url(name) {
    const { http, page } = this.nodes[name];
    return `http://127.0.0.1:${page?.address().port ?? http}`;
  }

  /** `known` are the nodes that it is told of, and by its `secret` it knows them. */
  async startAgain(name, { known = Object.keys(this.nodes), secret = 'secret' } = {}) {
    const node = this.nodes[name];
    const output = await open(path.join(this.#directory, `${name}.output`), 'a');
    const peers = known.map((name) => `${name}=127.0.0.1:${this.nodes[name].peer}`);
    const options = ['--node-name', name, '--data-dir', path.join(this.#directory, name)];
    options.push('--cluster-listen', `127.0.0.1:${node.peer}`, '--cluster-peers', peers.join());
    options.push('--amqp-port', node.amqp, '--management-port', node.http, '--prometheus-port', -1);
    const env = { ...process.env, WARREN_CLUSTER__SECRET: secret };
    node.process = spawn(BINARY, ['serve', ...options.map(String)], { stdio: ['ignore', output.fd, output.fd], env });
    node.exited = new Promise((resolve) => node.process.once('exit', resolve));
    await output.close();
  }

  /** Waits until the nodes, as one of them tells of them, are as `test` wants them. Returns them. */
  async until(name, test) {
    const end = Date.now() + READY_MS;
    let nodes;
    while (Date.now() < end) {
      nodes = await api(this.nodes[name].http, 'GET', 'nodes').catch((error) => error);
      if (Array.isArray(nodes) && test(nodes)) return nodes;
      await pause(100);
    }
    const seen = Array.isArray(nodes)
      ? nodes.map((node) => `${node.name} ${node.cluster_part} ${node.running}`)
      : nodes;
    const said = await readFile(path.join(this.#directory, `${name}.output`), 'utf8');
    throw new Error(`the nodes are not as they should be: ${seen}\n${said}`);
  }

  async kill(name) {
    this.nodes[name].process.kill('SIGKILL');
    await this.nodes[name].exited;
  }

  /** What a node has on its disk is gone. */
  async lose(name) {
    await rm(path.join(this.#directory, name), { recursive: true });
  }

  async remove() {
    for (const [name, { page }] of Object.entries(this.nodes)) {
      await this.kill(name);
      page?.closeAllConnections();
      page?.close();
    }
    await rm(this.#directory, { recursive: true, force: true });
  }
}
