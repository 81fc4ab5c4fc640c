/**
 * Reads when the local UDP servers last answered a client (`note_answer` in departure.h). The times are indexed by
 * hashes, so a client may seem to be answered when it is not, but never the reverse.
 */
import { swap32 } from '../../system/ip/bytes.ts'
import type { MapMemory } from '../kernel/loader/bpf-maps.ts'
import { mix } from '../packet/affinity-hash.ts'
import { secondsOf } from './clock.ts'
import { ANSWERED_CLIENTS, ANSWERED_PORTS, DELIVERY } from './layout.generated.ts'

/**
 * @param client in the flow table's format; undefined for any client
 * @param sinceMs CLOCK_BOOTTIME
 */
export function wasAnswered(
  { view }: MapMemory,
  client: number | undefined,
  servicePort: number,
  sinceMs: number,
): boolean {
  // The programs read addresses and ports as little-endian numbers.
  const hash = mix(swap32(servicePort) >>> 16)
  const port = DELIVERY.answeredPorts + 4 * (hash & (ANSWERED_PORTS - 1))
  const pair =
    client === undefined ? port : DELIVERY.answeredClients + 4 * (mix(hash ^ swap32(client)) & (ANSWERED_CLIENTS - 1))
  return Math.min(view.getUint32(port, true), view.getUint32(pair, true)) >= Math.max(1, secondsOf(sinceMs))
}
