// The past of numbers: what to ask for, and what came as rates and lengths over time.

import { range } from './prefs';
import { withoutRepeats } from './samples';
import type { Lengths, MessageStats, Rate } from './types';

/** Seconds between two points, for about 120 points. */
const STEPS: Record<number, number> = { 60: 5, 600: 5, 3600: 30, 28800: 240, 86400: 720 };

export const stepOf = (age: number): number => STEPS[age] ?? Math.max(5, Math.round(age / 120));

export function historyQuery(age = range.value): string {
  const step = stepOf(age);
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

const samplesOf = (details: Rate | undefined) => withoutRepeats(details?.samples ?? [], stepOf(range.value) * 1000);

/** Counters become rates between each two of their samples. */
export function rateLine(label: string, color: string, details: Rate | undefined): Line {
  const points = new Map<number, number>();
  const samples = samplesOf(details);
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
  const samples = samplesOf(details);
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
