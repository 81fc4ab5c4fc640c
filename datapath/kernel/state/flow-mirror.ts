/**
 * Mirrors the worker's flow table into an eBPF map. Changes are collected during a packet batch and applied in one
 * system call, because a call costs as much as processing a packet.
 *
 *   per flow table entry:   out ──admit──▶ pending ──flush──▶ in ──revoke──▶ out
 *
 * If an insertion fails, the flow's packets simply pass through user space. A failed deletion is fatal to the datapath,
 * because the stale entry would misroute a later flow from the same client port. That has never been observed and could
 * only happen if the kernel ran out of memory.
 */
import { Entries, HashMap } from '../loader/bpf-maps.ts'
import { HostError } from '../../../system/errors.ts'
import type { FlowTable } from '../../rules/flow-table.ts'
import * as libc from '../../../system/linux/libc.ts'

const BATCH = 256

const OUT = 0
const PENDING = 1
const IN = 2

/** Layout of an eBPF flow map: key and value sizes, and their serializers. */
export interface MirrorShape {
  keyBytes: number
  valueBytes: number
  /** Writes a flow entry's key to `entries` at `index`. */
  writeKey(entries: Entries, index: number, flows: FlowTable, entry: number): void
  /** Writes a flow entry's value. If omitted, all values are zero. */
  writeValue?(entries: Entries, index: number, flows: FlowTable, entry: number): void
}

export class FlowMirror {
  /** Number of flows that could not be inserted into the eBPF map. */
  refused = 0
  readonly #state: Uint8Array
  readonly #pending = new Int32Array(BATCH)
  readonly #added: Entries
  readonly #removed: Entries
  readonly #map: HashMap
  readonly #shape: MirrorShape
  #flows: FlowTable | undefined
  /**
   * True while the eBPF map still holds a closed flow. A new connection may already be reusing that flow's client port.
   */
  #isStale = false

  /** @param capacity flow table capacity */
  constructor(mapFd: number, shape: MirrorShape, capacity: number) {
    this.#state = new Uint8Array(capacity)
    this.#added = new Entries(BATCH, shape.keyBytes, shape.valueBytes)
    this.#removed = new Entries(BATCH, shape.keyBytes, shape.valueBytes)
    this.#map = new HashMap(mapFd)
    this.#shape = shape
  }

  has(entry: number): boolean {
    return this.#state[entry] !== OUT
  }

  /** Records that the eBPF programs have added or removed the flow themselves. */
  know(entry: number, isIn: boolean): void {
    this.#state[entry] = isIn ? IN : OUT
  }

  /** Queues the flow for insertion at the next flush. An existing map entry is overwritten. */
  admit(flows: FlowTable, entry: number): void {
    if (this.#state[entry] === PENDING) return
    if (this.#added.full) this.flush()
    this.#shape.writeKey(this.#added, this.#added.count, flows, entry)
    this.#flows = flows
    // On port reuse, the new flow overwrites the old map entry, so cancel the pending deletion.
    if (this.#removed.endsLike(this.#added)) this.#removed.count--
    this.#pending[this.#added.count++] = entry
    this.#state[entry] = PENDING
  }

  /** Queues the flow for deletion at the next flush. Its packets are then punted to user space again. */
  revoke(flows: FlowTable, entry: number): void {
    // Deletions are applied before insertions, so flush a pending insertion first. Otherwise the entry would remain.
    if (this.#removed.full || this.#state[entry] === PENDING) this.flush()
    // The insertion may have just failed.
    if (this.#state[entry] === OUT) return
    this.#shape.writeKey(this.#removed, this.#removed.count, flows, entry)
    this.#removed.count++
    this.#state[entry] = OUT
    this.#isStale = true
  }

  /**
   * Flushes pending deletions. Call it before sending a single packet, because the response may reach the eBPF program
   * before the next regular flush.
   */
  correct(): void {
    if (this.#isStale) this.flush()
  }

  /**
   * Applies the queued changes to the eBPF map. Call it after deciding a packet batch and before sending it, because
   * the response to a forwarded SYN may reach the eBPF program before the next flush.
   */
  flush(): void {
    this.#isStale = false
    if (this.#removed.count > 0) {
      if (!this.#map.remove(this.#removed)) throw notForgotten()
      this.#removed.count = 0
    }
    const count = this.#added.count
    if (count === 0) return
    // Serialize values only now, because an entry may have changed since it was queued.
    for (let i = 0; i < count; i++) this.#shape.writeValue?.(this.#added, i, this.#flows!, this.#pending[i]!)
    const refusedFrom = this.#map.add(this.#added)
    for (let i = 0; i < count; i++) this.#state[this.#pending[i]!] = IN
    // Retry the rest individually, since some may already be inserted. If an insertion fails, delete any stale entry
    // with the same key.
    for (let i = refusedFrom; i < count; i++) {
      if (this.#map.addOne(this.#added, i)) continue
      this.refused++
      if (!this.#map.removeOne(this.#added, i)) throw notForgotten()
      this.#state[this.#pending[i]!] = OUT
    }
    this.#added.count = 0
  }
}

function notForgotten(): HostError {
  return new HostError(
    'E_ENGINE',
    `cannot delete a flow from the eBPF map: ${libc.describeErrno(libc.errno())}`,
    'Check whether the host is out of memory. To run without this map, use the TUN datapath with ' +
      '`datapath.bypass: false`.',
  )
}
