// Samples as the API gives them: the newest first, and none for moments long after the broker has taken its last.

interface Sample {
  sample: number;
  timestamp: number;
}

/** Steps for which the broker repeats its last sample, at most. */
const REPEATS_MAX = 5;

/** One step is missing where counters have begun anew. */
const isGap = (distance: number, step: number) => distance > 2 * step;

/** Without the repeats before each gap: of a counter they would say that nothing has happened, and all of it right afterwards. */
export function withoutRepeats(samples: Sample[], stepMs: number): Sample[] {
  let left = 0;
  return samples.filter(({ sample, timestamp }, at) => {
    const [later, earlier] = [samples[at - 1], samples[at + 1]];
    if (later && isGap(later.timestamp - timestamp, stepMs)) left = REPEATS_MAX;
    const isRepeat = left > 0 && earlier?.sample === sample && !isGap(timestamp - earlier.timestamp, stepMs);
    left = isRepeat ? left - 1 : 0;
    return !isRepeat;
  });
}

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
