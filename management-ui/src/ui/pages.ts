// The pages in the order of the menu, with the key that follows `g`.

import { useIsCluster } from '../lib/nodes';
import type { IconName } from './icon';

export interface PageEntry {
  id: string;
  title: string;
  key: string;
  icon: IconName;
  /** What the page needs: a tag that the menu checks. */
  needs?: 'monitoring' | 'administrator';
  group: string;
}

export const PAGES: PageEntry[] = [
  { id: 'now', title: 'Now', key: 'n', icon: 'now', group: '' },
  { id: 'queues', title: 'Queues', key: 'q', icon: 'queues', group: 'Messages' },
  { id: 'dead-letters', title: 'Dead letters', key: 'd', icon: 'dead', group: 'Messages' },
  { id: 'exchanges', title: 'Exchanges', key: 'e', icon: 'exchanges', group: 'Messages' },
  { id: 'topology', title: 'Topology', key: 't', icon: 'topology', group: 'Messages' },
  { id: 'clients', title: 'Clients', key: 'c', icon: 'clients', group: 'Messages' },
  { id: 'policies', title: 'Policies', key: 'p', icon: 'policies', group: 'Administration' },
  { id: 'access', title: 'Access', key: 'a', icon: 'access', needs: 'administrator', group: 'Administration' },
  {
    id: 'definitions',
    title: 'Definitions',
    key: 'f',
    icon: 'definitions',
    needs: 'administrator',
    group: 'Administration',
  },
  { id: 'node', title: 'Node', key: 'o', icon: 'node', needs: 'monitoring', group: 'Broker' },
  { id: 'logs', title: 'Logs', key: 'l', icon: 'logs', needs: 'administrator', group: 'Broker' },
  { id: 'settings', title: 'Settings', key: 's', icon: 'settings', needs: 'administrator', group: 'Broker' },
  { id: 'api', title: 'API', key: 'h', icon: 'api', group: 'Broker' },
];

const PAGES_OF_CLUSTERS = PAGES.map((page) => (page.id === 'node' ? { ...page, title: 'Nodes' } : page));

/** The pages with the titles that they have for this broker. */
export const usePages = (): PageEntry[] => (useIsCluster() ? PAGES_OF_CLUSTERS : PAGES);
