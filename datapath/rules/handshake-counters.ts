/**
 * Handshake counters per backend node, service and address family. The rows are stored in an open-addressing table that
 * the eBPF programs also write (`count_handshake` in ../kernel/programs/include/handshakes.h). `take` resets the
 * counters and frees idle rows, so the table only has to hold the rows of one report interval.
 */
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import type { HandshakeCounts } from '../datapath.ts'
import type { FlowTuple } from '../flows/flow.ts'
import { isIpv6Number } from '../../system/ip/ipv6-number.ts'
import type { SnapshotService } from '../snapshot.ts'
import {
  CLIENTS_COMPLETED,
  CLIENTS_FAILED,
  CLIENTS_STARTED,
  ENUM_HANDSHAKE_EVENT,
  HANDSHAKE_ROW,
  HANDSHAKE_SAMPLE,
  HANDSHAKES_COMPLETED as COMPLETED,
  HANDSHAKES_REPLIED as REPLIED,
  HANDSHAKES_RETRANSMITTED as RETRANSMITTED,
  HANDSHAKES_STARTED as STARTED,
  ROW_BITS,
  ROW_CLIENT_BITS,
  ROW_IPV6,
  ROW_PORT_SHIFT,
  ROW_PROBES,
  ROW_UDP,
  ROW_USED,
} from './handshakes-layout.generated.ts'

/** The counters of a row, in order. The first two also store a sample flow. */
const EVENTS = Object.keys(ENUM_HANDSHAKE_EVENT) as (keyof typeof ENUM_HANDSHAKE_EVENT)[]

/** Word offsets within a row, after the two words of the key. A sample consists of client address, VIP and ports. */
const COUNTS_AT = HANDSHAKE_ROW.counts / 4
const CLIENTS_AT = HANDSHAKE_ROW.clients / 4
const SAMPLES_AT = HANDSHAKE_ROW.samples / 4
const SAMPLE_WORDS = HANDSHAKE_SAMPLE.bytes / 4
const ROW_WORDS = HANDSHAKE_ROW.bytes / 4
const ROWS = 1 << ROW_BITS
export const ROWS_BYTES = ROWS * ROW_WORDS * 4

/** The flow of a handshake event. */
interface CountedFlow {
  client: number
  vip: number
  /** Packed as in the flow table. */
  ports: number
}

/**
 * Returns the bit of a client's IPv4 address or IPv6 /64 in the client bitmaps.
 * @param address see `ADDRESS_WORDS`
 */
export function clientBit(address: Uint32Array): number {
  return 1 << (((address[0]! + address[1]!) >>> 0) % ROW_CLIENT_BITS)
}

export class HandshakeCounters {
  readonly #words: Int32Array
  /** The same memory, for changing a key atomically. */
  readonly #keys: BigUint64Array

  constructor(words: Int32Array) {
    this.#words = words
    this.#keys = new BigUint64Array(words.buffer, words.byteOffset, ROWS_BYTES / 8)
  }

  /**
   * Counts a handshake event. The event is ignored if the table has no space for its row.
   * @param bit see `clientBit`
   */
  add(member: number, event: number, service: SnapshotService, flow: CountedFlow, bit: number): void {
    const { client, vip, ports } = flow
    const words = this.#words
    const kind = (service.protocol === PROTOCOL_UDP ? ROW_UDP : 0) | (isIpv6Number(vip) ? ROW_IPV6 : 0)
    const key = ROW_USED | member | kind | (service.port << ROW_PORT_SHIFT)
    const address = (service.address ?? 0) | 0
    const first = Math.imul(key + Math.imul(address, 0x85eb_ca6b), 0x9e37_79b1) >>> (32 - ROW_BITS)
    for (let i = 0; i < ROW_PROBES; i++) {
      const row = ((first + i) & (ROWS - 1)) * ROW_WORDS
      if (words[row] === 0) {
        Atomics.compareExchange(this.#keys, row / 2, 0n, (BigInt(address >>> 0) << 32n) | BigInt(key >>> 0))
      }
      if (words[row] !== key || words[row + 1] !== address) continue
      if (event <= RETRANSMITTED) {
        const sample = row + SAMPLES_AT + event * SAMPLE_WORDS
        words[sample] = client
        words[sample + 1] = vip
        words[sample + 2] = ports
      }
      const clients = event === STARTED ? CLIENTS_STARTED : event === COMPLETED ? CLIENTS_COMPLETED : CLIENTS_FAILED
      if (event !== REPLIED) Atomics.or(words, row + CLIENTS_AT + clients, bit)
      Atomics.add(words, row + COUNTS_AT + event, 1)
      return
    }
  }

  /** Returns the rows that changed since the last call. */
  take(): HandshakeCounts[] {
    const words = this.#words
    // Merge rows by key. A key can occupy two rows if an earlier row in its probe sequence was freed.
    const taken = new Map<bigint, HandshakeCounts>()
    for (let row = 0; row < ROWS * ROW_WORDS; row += ROW_WORDS) if (words[row] !== 0) this.#takeRow(row, taken)
    return [...taken.values()]
  }

  /** Separate from the loop, in which a closure would allocate a scope for every empty row. */
  #takeRow(row: number, taken: Map<bigint, HandshakeCounts>): void {
    const words = this.#words
    const key = Atomics.load(this.#keys, row / 2)
    const added = EVENTS.map((_, event) => Atomics.exchange(words, row + COUNTS_AT + event, 0))
    if (added.every((count) => count === 0)) {
      Atomics.store(this.#keys, row / 2, 0n)
      return
    }
    const counts = taken.getOrInsertComputed(key, () => emptyCounts(words[row]!, words[row + 1]! >>> 0))
    for (const [event, name] of EVENTS.entries()) counts[name] += added[event]!
    counts.clients.started |= Atomics.exchange(words, row + CLIENTS_AT + CLIENTS_STARTED, 0)
    counts.clients.failed |= Atomics.exchange(words, row + CLIENTS_AT + CLIENTS_FAILED, 0)
    counts.clients.completed |= Atomics.exchange(words, row + CLIENTS_AT + CLIENTS_COMPLETED, 0)
    if (added[STARTED]! > 0) counts.lastStarted = this.#sample(row, STARTED, counts)
    if (added[RETRANSMITTED]! > 0) counts.lastRetransmitted = this.#sample(row, RETRANSMITTED, counts)
  }

  #sample(row: number, event: number, { protocol }: HandshakeCounts): FlowTuple {
    const words = this.#words
    const at = row + SAMPLES_AT + event * SAMPLE_WORDS
    return {
      protocol,
      clientAddress: words[at]! >>> 0,
      clientPort: words[at + 2]! >>> 16,
      vip: words[at + 1]! >>> 0,
      servicePort: words[at + 2]! & 0xffff,
    }
  }
}

function emptyCounts(key: number, address: number): HandshakeCounts {
  return {
    member: key & (ROW_USED - 1),
    protocol: (key & ROW_UDP) === 0 ? PROTOCOL_TCP : PROTOCOL_UDP,
    port: key >>> ROW_PORT_SHIFT,
    ...(address !== 0 && { address }),
    isIpv6: (key & ROW_IPV6) !== 0,
    started: 0,
    completed: 0,
    retransmitted: 0,
    replied: 0,
    refused: 0,
    clients: { started: 0, failed: 0, completed: 0 },
  }
}
