// What the numbers of a queue and the nodes of a cluster mean in words, without a browser.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { build } from 'esbuild';

async function library(name) {
  const { outputFiles } = await build({
    entryPoints: [fileURLToPath(new URL(`../src/lib/${name}.ts`, import.meta.url))],
    bundle: true,
    write: false,
    format: 'esm',
  });
  return import(`data:text/javascript,${encodeURIComponent(outputFiles[0].text)}`);
}
const { verdict } = await library('queues');
const { clusterVerdict } = await library('cluster');
const { stepOf, withGaps } = await library('samples');

/** Counts at each of the last minutes, the newest first. */
const samples = (...counts) => ({
  rate: 0,
  samples: counts.map((sample, at) => ({ sample, timestamp: 1_000_000 - at * 60_000 })),
});

const queue = (numbers) => ({ name: 'q', state: 'running', arguments: {}, consumers: 1, ...numbers });

test('who holds messages and acknowledges none is told from who is at work', () => {
  const held = { messages_ready: 0, messages_unacknowledged: 30 };
  const stats = (acks, gets, ack = acks[0], deliver_get = gets[0]) => ({
    message_stats: { ack, deliver_get, ack_details: samples(...acks), deliver_get_details: samples(...gets) },
  });
  const cases = [
    [
      'all were delivered three minutes ago',
      stats([0, 0, 0, 0], [30, 30, 30, 0]),
      'Not acknowledging',
      /none for 2 min/,
    ],
    ['they go on taking more', stats([0, 0, 0, 0], [30, 20, 10, 5]), 'Not acknowledging', /none for 3 min/],
    ['they came a moment ago', stats([0, 0, 0, 0], [30, 0, 0, 0]), 'Unacknowledged', /30 messages/],
    ['they came since the last sample', stats([5, 5, 5], [5, 5, 5], 5, 35), 'Unacknowledged', /30 messages/],
    ['one was acknowledged since the last sample', stats([0, 0, 0], [31, 31, 31], 1), 'Unacknowledged', /30 messages/],
    ['nothing is known of the past', {}, 'Unacknowledged', /30 messages/],
  ];
  for (const [what, more, word, sentence] of cases) {
    const told = verdict(queue({ ...held, ...more }));
    assert.equal(told.word, word, what);
    assert.match(told.sentence, sentence, what);
  }
  assert.equal(verdict(queue({ messages_ready: 0, messages_unacknowledged: 0 })).word, 'Empty');
});

test('a full queue that refuses is worse than one that drops its oldest', () => {
  const full = { messages_ready: 10, effective_policy_definition: { 'max-length': 10 } };
  assert.equal(verdict(queue(full)).tone, 'warn');
  assert.equal(verdict(queue({ ...full, arguments: { 'x-overflow': 'reject-publish' } })).tone, 'bad');
});

test('who is away from a cluster is told with what the next one would mean', () => {
  const PARTS = { L: 'leader', v: 'voter', l: 'learner', o: 'outside' };
  // A letter for each node, and a `-` behind those that are away.
  const nodes = (text) =>
    [...text.matchAll(/(\w)(-?)/g)].map(([, part, away], at) => ({
      name: `n${at + 1}`,
      running: !away,
      cluster_part: PARTS[part],
    }));
  const stop = 'nothing can be written or read until one is back.';
  const third = ' With a third node the cluster could do without one.';
  const cases = [
    ['Lvv', 'good', 'All 3 nodes are there', 'If one goes away, the others go on.'],
    ['Lvvvv', 'good', 'All 5 nodes are there', 'If 2 go away, the others go on.'],
    ['Lvv-', 'bad', '1 of 3 nodes is away', `The others go on without n3. If one more goes away, ${stop}`],
    ['Lvvvv-', 'warn', '1 of 5 nodes is away', 'The others go on without n5. They could do without 1 more.'],
    ['Lvvv-v-', 'bad', '2 of 5 nodes are away', `The others go on without n4 and n5. If one more goes away, ${stop}`],
    ['Lv', 'calm', 'Both nodes are there', `If one goes away, ${stop}${third}`],
    // Those that do not count may go away, and nobody waits for those that do not belong to it.
    ['Ll', 'calm', 'Both nodes are there', `If n1 goes away, ${stop}${third}`],
    ['Ll-', 'bad', '1 of 2 nodes is away', `The other one goes on without n2. If one more goes away, ${stop}`],
    ['Lvv-l', 'bad', '1 of 4 nodes is away', `The others go on without n3. If n1 or n2 goes away, ${stop}`],
    ['Lvvo', 'good', 'All 3 nodes are there', 'If one goes away, the others go on.'],
    // The node that led has not stepped back yet.
    [
      'Lv-v-',
      'bad',
      '2 of 3 nodes are away',
      'Nothing can be written or read until 1 of them is back. Nothing that was confirmed is lost.',
    ],
  ];
  for (const [given, tone, word, sentence] of cases)
    assert.deepEqual(clusterVerdict(nodes(given)), { tone, word, sentence }, given);
});

test('voters that are there and cannot help are not counted on', () => {
  const voter = (name, more) => ({
    name,
    running: true,
    uptime: 1,
    cluster_part: name === 'a' ? 'leader' : 'voter',
    ...more,
  });
  const [behind, away, drained] = [{ entries_behind: 100 }, { running: false }, { closed_by: ['drain'] }];
  const wait = 'If a or b goes away now, publishers wait.';
  const cases = [
    [[{}, {}, { entries_behind: 99 }], 'good', 'All 3 nodes are there', 'If one goes away, the others go on.'],
    [[{}, {}, behind], 'warn', 'c is catching up', wait],
    [[{}, {}, { disk_free_alarm: true }], 'warn', 'c is short of disk', wait],
    [[{}, {}, behind, {}, {}], 'warn', 'c is catching up', 'The others could do without 1 more.'],
    [[{}, away, behind], 'bad', 'Publishers wait', 'Away: b. Too few voters can write now: c is catching up.'],
    [[{}, drained, {}], 'warn', 'b is out of service', 'It still votes. Stop no other node before it is back.'],
    [
      [{}, drained, { closed_by: ['stop_app'] }],
      'warn',
      'b and c are out of service',
      'They still vote, and the others alone are no majority.',
    ],
    [
      [{}, drained, {}, {}, {}],
      'warn',
      'b is out of service',
      'It still votes. Without it the others could do without 1 more.',
    ],
    [
      [{}, { closed_by: ['suspend_listeners'] }, {}],
      'good',
      'All 3 nodes are there',
      'If one goes away, the others go on.',
    ],
    [
      [{}, away, drained, {}, {}],
      'warn',
      '1 of 5 nodes is away',
      'The others go on without b. c is out of service. It still votes. Stop no other node before it is back.',
    ],
    [[drained, drained, drained], 'bad', 'No node takes clients', 'Take one back into service.'],
    [
      [{}, { cut_from: ['c'] }, { cut_from: ['b'] }],
      'warn',
      'b is cut off from c',
      'If a node goes away, the others may not find a majority.',
    ],
  ];
  for (const [nodes, tone, word, sentence] of cases) {
    assert.deepEqual(clusterVerdict(nodes.map((more, at) => voter('abcde'[at], more))), { tone, word, sentence });
  }
});

test('points of charts are no nearer than the samples that the broker keeps', () => {
  const steps = (intervalMs) => [60, 600, 3600, 28_800, 86_400].map((age) => stepOf(age, intervalMs));
  assert.deepEqual(steps(5000), [5, 5, 60, 600, 1800]);
  assert.deepEqual(steps(2000), [6, 6, 60, 600, 1800]);
  assert.deepEqual(steps(30_000), [30, 30, 60, 600, 1800]);
});

test('gaps that are the rule are none', () => {
  const gaps = (...times) =>
    withGaps(times, 5)
      .filter(({ isGap }) => isGap)
      .map(({ time }) => time);
  assert.deepEqual(gaps(0, 5, 15, 20, 60, 65), [25]);
  assert.deepEqual(gaps(0, 60, 120, 180, 600), [240]);
});
