// What can be done to queues and exchanges from any page.

import { type Action, at, get, isAskable, words } from '../lib/api';
import { plural } from '../lib/format';
import type { Binding, Queue } from '../lib/types';
import { ask, TYPED_FROM, tell, tellFailure } from '../ui/actions';

type Named = Pick<Queue, 'vhost' | 'name' | 'messages' | 'consumers'>;

const purging = ({ vhost, name }: Named): Action => ({
  what: `Purging ${name}`,
  method: 'DELETE',
  path: at`queues/${vhost}/${name}/contents`,
  cli: [['purge_queue', '--vhost', vhost, ...words(name)]],
});

const deleting = ({ vhost, name }: Named): Action => ({
  what: `Deleting ${name}`,
  method: 'DELETE',
  path: at`queues/${vhost}/${name}`,
  cli: [['delete_queue', '--vhost', vhost, ...words(name)]],
});

export const deletingExchange = ({ vhost, name }: { vhost: string; name: string }): Action => ({
  what: `Deleting ${name}`,
  method: 'DELETE',
  path: at`exchanges/${vhost}/${name}`,
  cli: [['delete_exchange', '--vhost', vhost, ...words(name)]],
});

/** As things are now: what a list shows may be old. */
async function fresh(queue: Named): Promise<Named | undefined> {
  try {
    return await get<Queue>(at`queues/${queue.vhost}/${queue.name}`);
  } catch (error) {
    tellFailure((error as Error).message);
    return undefined;
  }
}

const typedFor = (messages: number, name: string) => (messages >= TYPED_FROM ? name : undefined);

export async function purgeQueue(queue: Named): Promise<void> {
  const now = await fresh(queue);
  if (!now) return;
  const messages = now.messages ?? 0;
  ask({
    title: `Purge ${now.name}?`,
    effects: [`${plural(messages, 'message')}; those that consumers hold stay with them`],
    actions: [purging(now)],
    verb: 'Purge',
    typed: typedFor(messages, now.name),
    done: `Purged ${now.name}`,
  });
}

export async function deleteQueue(queue: Named, after?: () => void): Promise<void> {
  const now = await fresh(queue);
  if (!now) return;
  const bindings = await get<Binding[]>(at`queues/${now.vhost}/${now.name}/bindings`).catch(() => undefined);
  const own = bindings?.filter((binding) => binding.source !== '').length;
  const messages = now.messages ?? 0;
  ask({
    title: `Delete ${now.name}?`,
    effects: [
      `the queue ${now.name}`,
      plural(messages, 'message'),
      plural(now.consumers, 'consumer'),
      own === undefined ? 'its bindings, which could not be counted' : plural(own, 'binding'),
    ],
    actions: [deleting(now)],
    verb: 'Delete',
    typed: typedFor(messages, now.name),
    done: `Deleted ${now.name}`,
    after,
  });
}

/** Those of them that are still there, as they are now. In one request, since they may be thousands. */
async function allFresh(queues: Named[]): Promise<Named[] | undefined> {
  const [vhost, ...others] = vhostsOf(queues);
  const scope = vhost && isAskable(vhost) && others.length === 0 ? at`queues/${vhost}` : 'queues';
  const key = (queue: Named) => at`${queue.vhost}/${queue.name}`;
  try {
    const all = await get<Named[]>(`${scope}?columns=vhost,name,messages,consumers`, { tried: 'Counting messages' });
    const now = new Map(all.map((queue) => [key(queue), queue]));
    return queues.flatMap((queue) => now.get(key(queue)) ?? []);
  } catch (error) {
    tellFailure((error as Error).message);
    return undefined;
  }
}

const vhostsOf = (queues: Named[]) => [...new Set(queues.map((queue) => queue.vhost))];

/** Said once for all, since only the first queues get a line. */
function whereAll(queues: Named[]): string {
  const vhosts = vhostsOf(queues);
  if (vhosts.length === 1) return `the virtual host ${vhosts[0]}`;
  return `${plural(vhosts.length, 'virtual host')}: ${vhosts.slice(0, 10).join(', ')}${vhosts.length > 10 ? ', …' : ''}`;
}

/** Many at once: names and counts first. */
export async function forMany(ticked: Named[], what: 'purge' | 'delete', after: () => void): Promise<void> {
  const queues = await allFresh(ticked);
  if (!queues) return;
  const gone = ticked.length - queues.length;
  const note = `Ticked, but no longer there: ${plural(gone, 'queue')}.`;
  if (queues.length === 0) {
    tell(note);
    return after();
  }
  const messages = queues.reduce((sum, queue) => sum + (queue.messages ?? 0), 0);
  const many = plural(queues.length, 'queue');
  const [verb, past, action] =
    what === 'purge' ? (['Purge', 'Purged', purging] as const) : (['Delete', 'Deleted', deleting] as const);
  ask({
    title: `${verb} ${many}?`,
    effects: [
      `${plural(messages, 'message')} in all, in ${whereAll(queues)}`,
      ...queues.map(
        (queue) =>
          `${queue.name} in ${queue.vhost}: ${plural(queue.messages ?? 0, 'message')}, ${plural(queue.consumers, 'consumer')}`,
      ),
    ],
    note: gone > 0 ? note : undefined,
    actions: queues.map(action),
    verb: `${verb} ${many}`,
    typed: typedFor(messages, what),
    done: `${past} ${many}`,
    after,
  });
}
