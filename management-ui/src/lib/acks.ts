// Whether those who got messages acknowledge them, from the counts of a queue or a channel.

import type { MessageStats } from './types';

/** What `unansweredFor` needs, for lists: the counts, and what they were in the last five minutes. */
export const ACK_FIELDS =
  'message_stats.ack,message_stats.deliver_get,message_stats.ack_details.rate,message_stats.ack_details.samples,message_stats.deliver_get_details.samples';
export const ACK_HISTORY = 'msg_rates_age=300&msg_rates_incr=60';

/** So long a message may take. */
const PATIENCE_MS = 60_000;

/** For how long in milliseconds clients have held messages and acknowledged none; undefined while that may be as it should. */
export function unansweredFor(unacked: number, stats: MessageStats | undefined): number | undefined {
  const acks = stats?.ack_details?.samples ?? [];
  const gets = stats?.deliver_get_details?.samples ?? [];
  let time = 0;
  for (const [at, ack] of acks.entries()) {
    const gotSince = (stats?.deliver_get ?? 0) - (gets[at]?.sample ?? 0);
    // Counts begin anew with a restart, and with another node that leads.
    if (gotSince < 0) break;
    // Some of those that are held now were held then already, unless as many have been delivered since.
    if (ack.sample !== (stats?.ack ?? 0) || gotSince >= unacked) break;
    time = (acks[0]?.timestamp ?? 0) - ack.timestamp;
  }
  return time >= PATIENCE_MS ? time : undefined;
}
