// The past of numbers: what to ask for, and what came as rates and lengths over time.

import { effect, signal } from '@preact/signals';
import { get } from './api';
import { connection } from './live';
import { range } from './prefs';
import { stepOf } from './samples';
import { session } from './session';
import type { Lengths, MessageStats, Overview, Rate } from './types';

/** Milliseconds between two samples of the broker; the usual ones until it has told. */
const interval = signal(5000);

/** Asks for that after each sign-in and each break: the broker may have been started anew. */
export function watchInterval(): void {
  effect(() => {
    if (!session.value || connection.value.state !== 'live') return;
    get<Overview>('overview?columns=sample_interval&disable_stats=true').then(
      (told) => (interval.value = told.sample_interval ?? interval.peek()),
      // The page says elsewhere that the broker does not answer.
      () => {},
    );
  });
}

/** Seconds between two points of the charts. */
export const chartStep = (): number => stepOf(range.value, interval.value);

export function historyQuery(): string {
  const step = chartStep();
  // A line takes two rates, and those three samples.
  const age = Math.max(range.value, 3 * step);
  return `msg_rates_age=${age}&msg_rates_incr=${step}&lengths_age=${age}&lengths_incr=${step}`;
}

export interface Line {
  label: string;
  /** The name of its colour in the style sheet. */
  color: string;
  /** Value by time in milliseconds. */
  points: Map<number, number>;
  now: number;
  unit: string;
}

/** Counters become rates between each two of their samples. */
export function rateLine(label: string, color: string, details: Rate | undefined): Line {
  const points = new Map<number, number>();
  const samples = details?.samples ?? [];
  for (let at = 0; at + 1 < samples.length; at += 1) {
    const [later, earlier] = [samples[at], samples[at + 1]];
    if (!later || !earlier) continue;
    const rate = ((later.sample - earlier.sample) * 1000) / (later.timestamp - earlier.timestamp);
    // After a restart counters begin anew.
    if (rate >= 0) points.set(later.timestamp, rate);
  }
  return { label, color, points, now: details?.rate ?? 0, unit: '/s' };
}

export function lengthLine(label: string, color: string, details: Rate | undefined, now: number | undefined): Line {
  const samples = details?.samples ?? [];
  // The newest is that of this moment, under the end of its step. The clock here may be behind the broker's.
  const latest = Math.max(Math.floor(Date.now() / 1000) * 1000, (samples[1]?.timestamp ?? 0) + 1000);
  const points = new Map(samples.map(({ sample, timestamp }) => [Math.min(timestamp, latest), sample]));
  return { label, color, points, now: now ?? 0, unit: '' };
}

export const rateLines = (stats: MessageStats | undefined): Line[] => [
  rateLine('Publish', '--line-1', stats?.publish_details),
  rateLine('Deliver', '--line-2', stats?.deliver_get_details),
  rateLine('Acknowledge', '--line-3', stats?.ack_details),
];

export const backlogLines = (lengths: Lengths | undefined): Line[] => [
  lengthLine('Ready', '--line-4', lengths?.messages_ready_details, lengths?.messages_ready),
  lengthLine('Unacknowledged', '--line-5', lengths?.messages_unacknowledged_details, lengths?.messages_unacknowledged),
];
