/**
 * Assigns clients to TUN workers. Only the client address is hashed, so all of a client's packets reach the same flow
 * table, fragment table and bypass state, whether they are fragments, ICMP errors or tunneled. queue.bpf.c computes the
 * same hash in the kernel, and golden vectors keep the two in sync.
 *
 *   h = address ⊕ seed;  h ⊕= h ≫ 16;  h ·= c₁;  h ⊕= h ≫ 13;  h ·= c₂;  h ⊕= h ≫ 16;  worker = h mod workers
 *
 * This is the 32-bit MurmurHash3 finalizer (Appleby, 2011). The seed is random at each start and never leaves the host,
 * so an attacker cannot choose source addresses that all map to one worker.
 */
import { QUEUE_SETTINGS } from './filters-layout.generated.ts'
import { type KernelObject, loadObject } from './loader/libbpf.ts'

/** Maximum number of workers, above the core count of typical hosts. The kernel allows 256 queues (MAX_TAP_QUEUES). */
export const WORKERS_MAX = 64

export interface QueueChoice {
  /** Unsigned 32-bit hash seed. */
  seed: number
  /** Number of workers, 1 to `WORKERS_MAX`. */
  workers: number
}

/** @param client IPv4 address as an unsigned number */
export function workerOf(client: number, { seed, workers }: QueueChoice): number {
  let h = client ^ seed
  h = Math.imul(h ^ (h >>> 16), 0x85eb_ca6b)
  h = Math.imul(h ^ (h >>> 13), 0xc2b2_ae35)
  h ^= h >>> 16
  return (h >>> 0) % workers
}

/**
 * Loads the eBPF program that selects the TUN/TAP queue with the same hash as `workerOf`.
 * @param headerBytes offset of the IP header in the frame
 * @throws HostError E_NO_BPF, E_NO_LIBBPF
 */
export function loadQueueProgram(
  { seed, workers }: QueueChoice,
  headerBytes: number,
): KernelObject<'dpr_queue', never> {
  const constants = Buffer.alloc(QUEUE_SETTINGS.bytes)
  constants.writeUInt32LE(seed >>> 0, QUEUE_SETTINGS.seed)
  constants.writeUInt32LE(workers, QUEUE_SETTINGS.workers)
  constants.writeUInt32LE(headerBytes, QUEUE_SETTINGS.packetAt)
  return loadObject({ path: 'queue.bpf.o', programs: ['dpr_queue'], maps: [], constants })
}
