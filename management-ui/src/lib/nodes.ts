// Which nodes there are, asked for once for all parts of a page.

import { type Live, useLive } from './live';
import { may } from './session';
import type { NodeState } from './types';

/** Little of each, so that there is an answer only when a node comes or goes. */
export const useNodes = (): Live<NodeState[]> =>
  useLive<NodeState[]>(may.monitor.value ? 'nodes?columns=name,running,cluster_part' : null);

export const useIsCluster = (): boolean => (useNodes().data?.length ?? 0) > 1;

/** The names of those that are away. Their clients are listed until the node that leads gives them up. */
export const useAway = (): string[] => (useNodes().data ?? []).filter((node) => !node.running).map(({ name }) => name);
