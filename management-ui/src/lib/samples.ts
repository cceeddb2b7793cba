// Samples as the API gives them: none for moments at which the broker took none.

/** Up to which age the broker keeps a sample for how many seconds. */
const TIERS = [
  [600, 5],
  [3600, 60],
  [28_800, 600],
] as const;
const COARSEST = 1800;

/** Seconds between two points. With less than lies between two samples, a rate would be nothing and a multiple by turns. */
export function stepOf(age: number, intervalMs: number): number {
  const step = TIERS.find(([oldest]) => age <= oldest)?.[1] ?? COARSEST;
  const interval = intervalMs / 1000;
  // No interval is longer than a minute.
  return step > 5 ? step : Math.ceil(Math.ceil(step / interval) * interval);
}

/** One step is missing where counters have begun anew. */
const isGap = (distance: number, step: number) => distance > 2 * step;

/** Moments in their order, with one more in each gap. A broker may be told to take samples less often than the step that was asked for. */
export function withGaps(times: number[], stepMs: number): { time: number; isGap: boolean }[] {
  const distances = times.map((time, at) => time - (times[at - 1] ?? time));
  const median = distances.toSorted((a, b) => a - b)[times.length >> 1] ?? 0;
  const step = Math.max(stepMs, median);
  return times.flatMap((time, at) => {
    const distance = distances[at] ?? 0;
    const gap = isGap(distance, step) ? [{ time: time - distance + step, isGap: true }] : [];
    return [...gap, { time, isGap: false }];
  });
}
