"use strict";
// RabbitMQ's stream client for Node against Warren. One file, whose tests run in turn: the last one kills the broker.
const assert = require("node:assert");
const fs = require("node:fs");
const net = require("node:net");
const test = require("node:test");
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const { connect, Offset } = require("rabbitmq-stream-js-client");

const PORT = Number(process.env.TEST_STREAM_PORT);
const LOGIN = { hostname: "localhost", port: PORT, username: "guest", password: "guest", vhost: "/" };
const LIMIT = { timeout: 60000 };

const range = (from, to) => Array.from({ length: to - from }, (_, index) => from + index);
const numberOf = (message) => Number(message.content.toString());

async function until(what, holds) {
  const end = Date.now() + 20000;
  while (!(await holds())) {
    assert(Date.now() < end, `not in time: ${what}`);
    await sleep(10);
  }
}

/** A client that is closed with the test, and a new stream if it is given a name. */
async function open(t, stream, options = {}) {
  const client = await connect({ ...LOGIN, ...options });
  t.after(() => client.close());
  if (stream) await client.createStream({ stream });
  return client;
}

/** Sends numbers, each with the next one as its id, and waits until all are confirmed. */
async function publish(publisher, numbers) {
  const waiting = new Set(numbers.map((number) => BigInt(number + 1)));
  publisher.on("publish_confirm", (error, ids) => error || ids.forEach((id) => waiting.delete(id)));
  for (const number of numbers) await publisher.basicSend(BigInt(number + 1), Buffer.from(`${number}`));
  await until("confirms", () => waiting.size === 0);
}

async function follow(client, options) {
  const read = [];
  const keep = (message) => read.push(numberOf(message));
  return { read, consumer: await client.declareConsumer({ offset: Offset.first(), ...options }, keep) };
}

async function expect({ read }, numbers) {
  await until("messages", () => read.length >= numbers.length);
  assert.deepStrictEqual(read, numbers);
}

/** The protocol has no answer to an offset that is stored. */
async function store(consumer, offset) {
  await consumer.storeOffset(offset);
  await until("the offset", async () => (await consumer.queryOffset().catch(() => null)) === offset);
}

async function isListening() {
  const socket = net.connect(PORT, "127.0.0.1");
  const connected = await once(socket, "connect").catch(() => null);
  socket.destroy();
  return connected !== null;
}

test("messages are read from an offset", LIMIT, async (t) => {
  const stream = "node";
  const client = await open(t, stream);
  const publisher = await client.declarePublisher({ stream });
  await publish(publisher, range(0, 999));
  const next = await follow(client, { stream, offset: Offset.next() });
  await publish(publisher, [999]);
  await expect(next, [999]);
  await expect(await follow(client, { stream }), range(0, 1000));
  await expect(await follow(client, { stream, offset: Offset.offset(990n) }), range(990, 1000));
  await expect(await follow(client, { stream, offset: Offset.last() }), [999]);
});

test("a publisher that repeats itself is heard once", LIMIT, async (t) => {
  const stream = "node-again";
  const client = await open(t, stream);
  const first = await client.declarePublisher({ stream, publisherRef: "app" });
  await publish(first, range(0, 100));
  await client.deletePublisher(first.extendedId);
  const second = await client.declarePublisher({ stream, publisherRef: "app" });
  assert.strictEqual(await second.getLastPublishingId(), 100n);
  await publish(second, range(50, 150));
  await expect(await follow(client, { stream }), range(0, 150));
});

test("values filter messages", LIMIT, async (t) => {
  const stream = "node-filtered";
  const client = await open(t, stream);
  const region = (message) => ["eu", "us", "asia", "us"][Math.floor(numberOf(message) / 100)];
  const publisher = await client.declarePublisher({ stream }, region);
  // One after the other, so that no batch has two regions: the client is to drop nothing itself.
  for (const from of [0, 100, 200, 300]) await publish(publisher, range(from, from + 100));
  const filter = { values: ["us"], matchUnfiltered: false, postFilterFunc: () => true };
  await expect(await follow(client, { stream, filter }), [...range(100, 200), ...range(300, 400)]);
});

test("partitions are read together", LIMIT, async (t) => {
  const superStream = "node-super";
  const client = await open(t);
  const keys = ["eu", "us", "asia"];
  await client.createSuperStream({ streamName: superStream }, keys);
  const keyOf = (number) => keys[Number(number) % keys.length];
  const publisher = await client.declareSuperStreamPublisher({ superStream, routingStrategy: "key" }, keyOf);
  for (const number of range(0, 90)) await publisher.send(Buffer.from(`${number}`), {});
  const read = Object.fromEntries(keys.map((key) => [`${superStream}-${key}`, []]));
  await client.declareSuperStreamConsumer({ superStream }, (message, consumer) => {
    read[consumer.streamName].push(numberOf(message));
  });
  for (const key of keys) {
    const numbers = range(0, 90).filter((number) => keyOf(number) === key);
    await expect({ read: read[`${superStream}-${key}`] }, numbers);
  }
});

test("one consumer of a group is active, and the next goes on behind its stored offset", LIMIT, async (t) => {
  const stream = "node-group";
  const [client, other] = [await open(t, stream), await open(t)];
  const member = { stream, consumerRef: "app", singleActive: true };
  const first = await follow(client, member);
  const behind = async (reference) => Offset.offset((await other.queryOffset({ stream, reference })) + 1n);
  const second = await follow(other, { ...member, consumerUpdateListener: behind });
  await publish(await client.declarePublisher({ stream }), range(0, 20));
  await expect(first, range(0, 20));
  await store(first.consumer, 9n);
  assert.deepStrictEqual(second.read, []);
  await client.closeConsumer(first.consumer.extendedId);
  await expect(second, range(10, 20));
});

test("a connection has TLS", LIMIT, async (t) => {
  const stream = "node-tls";
  const ssl = { ca: fs.readFileSync(process.env.TEST_CA_FILE, "utf8"), rejectUnauthorized: true };
  const client = await open(t, stream, { port: Number(process.env.TEST_STREAM_TLS_PORT), ssl });
  await publish(await client.declarePublisher({ stream }), range(0, 100));
  await expect(await follow(client, { stream }), range(0, 100));
});

test("both sides go on after a kill", LIMIT, async (t) => {
  const stream = "node-restart";
  const client = await open(t, stream);
  const publisher = await client.declarePublisher({ stream, publisherRef: "app" });
  const reader = await follow(client, { stream });
  await publish(publisher, range(0, 100));
  await expect(reader, range(0, 100));
  const broker = () => Number(fs.readFileSync(process.env.TEST_PID_FILE, "utf8"));
  const killed = broker();
  process.kill(killed, "SIGKILL");
  await until("another broker", () => broker() !== killed && isListening());
  await client.restart();
  await publish(publisher, range(50, 150));
  // The client subscribes at the last offset that it has seen, and passes on all of the batch that has it.
  await until("the last message", () => reader.read.includes(149));
  assert.deepStrictEqual([...new Set(reader.read)], range(0, 150));
  await expect(await follow(client, { stream }), range(0, 150));
});
