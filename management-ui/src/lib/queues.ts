// What the numbers of a queue mean, in words.

import type { Tone } from '../ui/parts';
import { ACK_FIELDS, ACK_HISTORY, unansweredFor } from './acks';
import { count, plural, rate, span } from './format';
import type { Queue } from './types';

export interface Verdict {
  tone: Tone;
  /** A word or two, for lists. */
  word: string;
  /** For the head of the queue's page. */
  sentence: string;
}

/** What `verdict` needs of each queue in a list, as parameters of its address. */
export const VERDICT_FIELDS = `name,vhost,state,type,consumers,arguments,effective_policy_definition,messages_ready,messages_unacknowledged,messages,offset_lag,messages_ready_details.rate,message_stats.publish_details.rate,message_stats.deliver_get_details.rate,${ACK_FIELDS}`;
export const VERDICT_HISTORY = ACK_HISTORY;

/** Changes of less than this a second are noise. */
const STEADY = 1;
const NEAR = 0.9;
/** A reader of a stream is behind when more messages than this are yet to come for it. */
export const LAG_TOLD = 100;

/** A limit that an argument or a policy sets; the smaller one holds. */
export function limitOf(queue: Queue, name: string): number | undefined {
  const limits = [queue.arguments?.[`x-${name}`], queue.effective_policy_definition?.[name]];
  const numbers = limits.filter((limit): limit is number => typeof limit === 'number');
  return numbers.length ? Math.min(...numbers) : undefined;
}

/** Of a stream: messages stay in it, so that how many there are says nothing. */
function verdictOfStream(queue: Queue): Verdict {
  const kept = `${plural(queue.messages ?? 0, 'message')} kept`;
  const lag = queue.offset_lag ?? 0;
  const arriving = queue.message_stats?.publish_details?.rate ?? 0;
  if (queue.consumers > 0 && lag > LAG_TOLD) {
    const sentence = `${kept}. The consumer that is farthest back has ${count(lag)} to go.`;
    return { tone: 'calm', word: `${count(lag)} behind`, sentence };
  }
  if (queue.consumers > 0) return { tone: 'good', word: 'Keeping up', sentence: `${kept}. Consumers are at its end.` };
  if (arriving > 0) return { tone: 'calm', word: 'Writing', sentence: `${kept}, and more arrive. Nobody reads.` };
  return { tone: 'calm', word: queue.messages ? 'Idle' : 'Empty', sentence: `${kept}. Nobody reads.` };
}

export function verdict(queue: Queue): Verdict {
  const ready = queue.messages_ready ?? 0;
  const unacked = queue.messages_unacknowledged ?? 0;
  const change = queue.messages_ready_details?.rate ?? 0;
  const arriving = queue.message_stats?.publish_details?.rate ?? 0;
  const leaving = queue.message_stats?.deliver_get_details?.rate ?? 0;
  const limit = limitOf(queue, 'max-length');
  const waiting = `${plural(ready, 'message')} waiting`;
  if (!['running', 'idle', 'flow'].includes(queue.state)) {
    return { tone: 'bad', word: queue.state, sentence: `The queue is ${queue.state}.` };
  }
  if (queue.type === 'stream') return verdictOfStream(queue);
  if (limit !== undefined && limit > 0 && ready >= limit * NEAR) {
    const refuses = queue.arguments?.['x-overflow'] ?? queue.effective_policy_definition?.overflow ?? 'drop-head';
    const then = refuses === 'drop-head' ? 'the oldest are dropped' : 'new ones are refused';
    const isFull = ready >= limit;
    return {
      // As grave as the first page has it: a queue that refuses stops its publishers.
      tone: isFull && refuses !== 'drop-head' ? 'bad' : 'warn',
      word: isFull ? 'Full' : 'Nearly full',
      sentence: `${waiting} of at most ${count(limit)}${isFull ? `: ${then}` : `; then ${then}`}.`,
    };
  }
  if (ready > 0 && queue.consumers === 0) {
    const grows = change >= STEADY ? ` ${rate(change)} more every second.` : '';
    return { tone: 'warn', word: 'No consumer', sentence: `${waiting}, and nobody consumes.${grows}` };
  }
  const held = `${plural(unacked, 'message')} ${unacked === 1 ? 'is' : 'are'} with clients`;
  const silence = unansweredFor(unacked, queue.message_stats);
  if (silence !== undefined) {
    const rest = ready > 0 ? ` ${waiting}.` : '';
    const sentence = `${held}, which have acknowledged none for ${span(silence)}.${rest}`;
    return { tone: 'warn', word: 'Not acknowledging', sentence };
  }
  if (ready > 100 && change >= STEADY) {
    const sentence = `${waiting}: consumers are slower than publishers.`;
    return { tone: 'warn', word: `Growing ${rate(change)}/s`, sentence };
  }
  if (ready > 100 && change <= -STEADY) {
    const left = span((ready / -change) * 1000);
    return {
      tone: 'good',
      word: `Empty in ${left}`,
      sentence: `${waiting}, ${rate(-change)} fewer every second.`,
    };
  }
  if (arriving > 0 || leaving > 0) {
    const sentence = ready > 100 ? `${waiting}; as many come as go.` : 'Consumers keep up with publishers.';
    return { tone: 'good', word: ready > 100 ? 'Steady' : 'Keeping up', sentence };
  }
  if (ready > 0) return { tone: 'calm', word: 'Idle', sentence: `${waiting}; nothing moves.` };
  if (unacked > 0) return { tone: 'calm', word: 'Unacknowledged', sentence: `${held}, not acknowledged yet.` };
  const attached = queue.consumers
    ? `${plural(queue.consumers, 'consumer')} wait${queue.consumers === 1 ? 's' : ''}.`
    : 'Nobody consumes.';
  return { tone: 'calm', word: 'Empty', sentence: attached };
}
