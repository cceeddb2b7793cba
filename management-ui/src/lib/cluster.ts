// What the nodes of a cluster are, and what becomes of it when one goes away, in words.

import { count, plural } from './format';
import type { Verdict } from './queues';
import type { Node, NodeState } from './types';

/** Whether a node has told of itself. */
export const isKnown = (node: NodeState): node is Node => 'uptime' in node;

/** Whether a node has the queues and answers all clients. */
export const isLeading = (node: NodeState): boolean => (node.cluster_part ?? 'leader') === 'leader';

/** Entries that a node may lack in passing, as the broker has it. */
const NEAR = 100;

export const isCatchingUp = (node: NodeState): boolean => node.running && (node.entries_behind ?? 0) >= NEAR;

export const takesClients = (node: NodeState): boolean => node.running && !node.closed_by?.length;

/** What keeps clients from a node that runs, the gravest first, and what ends that with all below it. */
const CLOSINGS = [
  {
    by: 'stop_app',
    word: 'Stopped',
    sentence: 'It takes no clients, by stop_app.',
    path: 'warren/app/stopped',
    cli: 'start_app',
  },
  {
    by: 'drain',
    word: 'In maintenance',
    sentence: 'It takes no clients.',
    path: 'warren/maintenance',
    cli: 'revive',
  },
  {
    by: 'suspend_listeners',
    word: 'No new clients',
    sentence: 'It takes no new clients, by suspend_listeners.',
    path: 'warren/listeners/suspended',
    cli: 'resume_listeners',
  },
] as const;

export const closingOf = (node: NodeState) => CLOSINGS.find(({ by }) => node.closed_by?.includes(by));

/** Whether a node is about to be stopped, for all that is known. The check `node-is-quorum-critical` does not count on it either. */
const isLeaving = (node: NodeState) => node.closed_by?.some((by) => by !== 'suspend_listeners');

/** Why a node that runs could not confirm a message now. */
function hindrance(node: NodeState): string | undefined {
  if (isKnown(node) && node.disk_free_alarm) return 'is short of disk';
  return isCatchingUp(node) ? 'is catching up' : undefined;
}

/** Whether a node could take the lead now, as far as a page can tell. */
export const canLead = (node: NodeState): boolean =>
  node.cluster_part === 'voter' && takesClients(node) && !hindrance(node) && !node.cut_from?.length;

/** What a node is: a word or two for lists, and a sentence. */
const PARTS: Record<NonNullable<NodeState['cluster_part']>, [string, string]> = {
  leader: ['Leads', 'It has the queues and answers all clients, also those that are connected to other nodes.'],
  voter: ['Follows', 'It has a copy of everything, and can lead when the node that leads is gone.'],
  learner: [
    'Does not count',
    'It gets a copy of everything, and cannot lead yet: it is catching up, or the number of nodes is even.',
  ],
  non_voter: ['Non-voter', 'It has a copy of everything and takes clients, and is not to count or to lead (shrink).'],
  outside: ['Not a member', 'It is there, and the cluster has not taken it in yet.'],
};

/** The word for what a node is among these. A voter follows only while it is there, and some node leads. */
export function partWord(node: NodeState, nodes: NodeState[]): string {
  const follows = node.running && nodes.some((other) => other.cluster_part === 'leader');
  return node.cluster_part === 'voter' && !follows ? 'Voter' : PARTS[node.cluster_part ?? 'outside'][0];
}

/** The same of any node, be it there or not. */
export function nodeSentence(node: NodeState): string {
  if (node.has_other_data) return 'It takes no part here, and may serve clients as a second broker.';
  if (!node.running) return 'Nothing is heard of it.';
  if (node.cluster_part === 'outside' || !isCatchingUp(node)) return PARTS[node.cluster_part ?? 'outside'][1];
  return 'It lacks some of what the others have: until it has got that it makes no majority, and cannot lead.';
}

const isMember = (node: NodeState) => node.cluster_part !== 'outside';
const isVoter = (node: NodeState) => node.cluster_part === 'leader' || node.cluster_part === 'voter';

const names = (nodes: NodeState[], word: 'and' | 'or'): string =>
  nodes.map((node) => node.name).join(nodes.length === 2 ? ` ${word} ` : ', ');

/** Who is away, and whether the cluster could do without another one. */
export function clusterVerdict(nodes: NodeState[]): Verdict {
  const apart = nodes.filter((node) => node.has_other_data);
  if (apart.length > 0) {
    const word = `${names(apart, 'and')} ${apart.length === 1 ? 'runs' : 'run'} with other data`;
    return { tone: 'bad', word, sentence: 'Each side may have confirmed messages that the other one lacks.' };
  }
  const members = nodes.filter(isMember);
  const away = members.filter((node) => !node.running);
  const there = members.filter((node) => node.running);
  const voters = there.filter(isVoter);
  const needed = Math.floor(members.filter(isVoter).length / 2) + 1;
  const spare = voters.length - needed;
  const trouble = spare < 0 ? undefined : troubleOf(there, needed);
  if (trouble)
    return { ...trouble, sentence: `${away.length ? `Away: ${names(away, 'and')}. ` : ''}${trouble.sentence}` };
  const leaving = spare > 0 ? voters.filter(isLeaving) : [];
  const outOfService =
    leaving.length > 0 && `${names(leaving, 'and')} ${leaving.length === 1 ? 'is' : 'are'} out of service`;
  if (away.length === 0) {
    const word =
      ['One node is left', 'Both nodes are there'][members.length - 1] ??
      `All ${count(members.length)} nodes are there`;
    if (outOfService) return { tone: 'warn', word: outOfService, sentence: caution(leaving, spare - leaving.length) };
    if (spare > 0) {
      const some = spare === 1 ? 'one goes' : `${count(spare)} go`;
      return { tone: 'good', word, sentence: `If ${some} away, the others go on.` };
    }
    const advice = members.length === 2 ? ' With a third node the cluster could do without one.' : '';
    return { tone: 'calm', word, sentence: `${lastOnes(voters, there, 'one')}${advice}` };
  }
  const word = `${count(away.length)} of ${plural(members.length, 'node')} ${away.length === 1 ? 'is' : 'are'} away`;
  if (spare < 0) {
    const back = `${count(-spare)} of them ${spare === -1 ? 'is' : 'are'} back`;
    return {
      tone: 'bad',
      word,
      sentence: `Nothing can be written or read until ${back}. Nothing that was confirmed is lost.`,
    };
  }
  const rest = there.length === 1 ? 'The other one goes on' : 'The others go on';
  const reserve = outOfService
    ? `${outOfService}. ${caution(leaving, spare - leaving.length)}`
    : `They could do without ${count(spare)} more.`;
  const then = spare > 0 ? reserve : lastOnes(voters, there, 'one more');
  // As grave as the first page has it.
  return { tone: spare > 0 ? 'warn' : 'bad', word, sentence: `${rest} without ${names(away, 'and')}. ${then}` };
}

/** What is to be known of voters that are out of service: without those, so many more could go away. */
function caution(leaving: NodeState[], spare: number): string {
  const [votes, them, are] =
    leaving.length === 1 ? ['It still votes', 'it', 'it is'] : ['They still vote', 'them', 'they are'];
  if (spare > 0) return `${votes}. Without ${them} the others could do without ${count(spare)} more.`;
  if (spare === 0) return `${votes}. Stop no other node before ${are} back.`;
  return `${votes}, and the others alone are no majority.`;
}

/** What makes the nodes that are there less than their number says. */
function troubleOf(there: NodeState[], needed: number): Verdict | undefined {
  const voters = there.filter(isVoter);
  const able = voters.filter((node) => !hindrance(node));
  const hindered = voters
    .filter(hindrance)
    .map((node) => `${node.name} ${hindrance(node)}`)
    .join(', ');
  if (able.length < needed) {
    return { tone: 'bad', word: 'Publishers wait', sentence: `Too few voters can write now: ${hindered}.` };
  }
  if (!there.some(takesClients)) {
    return { tone: 'bad', word: 'No node takes clients', sentence: 'Take one back into service.' };
  }
  const cut = voters.find((node) => node.cut_from?.length);
  if (cut) {
    const word = `${cut.name} is cut off from ${cut.cut_from?.join(', ')}`;
    return { tone: 'warn', word, sentence: 'If a node goes away, the others may not find a majority.' };
  }
  if (!hindered) return undefined;
  const spare = able.length - needed;
  const sentence =
    spare > 0
      ? `The others could do without ${count(spare)} more.`
      : `If ${names(able, 'or')} goes away now, publishers wait.`;
  return { tone: 'warn', word: hindered, sentence };
}

/** None of the `voters` may go away. Others that are there may. */
function lastOnes(voters: NodeState[], there: NodeState[], any: string): string {
  const who = voters.length < there.length ? names(voters, 'or') : any;
  return `If ${who} goes away, nothing can be written or read until one is back.`;
}
