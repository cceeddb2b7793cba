// Where the broker listens.

import { useLive } from './live';
import type { Overview } from './types';

/** The port for clients that do not encrypt; the usual one until that is known, and none if there is none. */
export function useAmqpPort(): number | undefined {
  const listeners = useLive<Overview>('overview?columns=listeners').data?.listeners;
  return listeners ? listeners.find((listener) => listener.protocol === 'amqp')?.port : 5672;
}
