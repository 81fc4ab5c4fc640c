/**
 * User space access to eBPF maps. `HashMap` reads and updates entries through bpf(2), and `Mapping` memory-maps an
 * array map. libbpf creates the maps (libbpf.ts), and this file only uses their file descriptors.
 */
import koffi from 'koffi'
import * as libc from '../../../system/linux/libc.ts'
import { HostError } from '../../../system/errors.ts'

/** bpf(2) commands, from `enum bpf_cmd`. */
const MAP_LOOKUP_ELEM = 1
const MAP_UPDATE_ELEM = 2
const MAP_DELETE_ELEM = 3
const MAP_GET_NEXT_KEY = 4
const MAP_LOOKUP_BATCH = 24
const MAP_UPDATE_BATCH = 26
const MAP_DELETE_BATCH = 27
/** Size of `union bpf_attr` for single-element commands. */
const ELEMENT_ATTRIBUTES_BYTES = 32
/** Size of `union bpf_attr` up to the key. The kernel rejects a delete command that includes a value. */
const DELETION_ATTRIBUTES_BYTES = 16
const BATCH_ATTRIBUTES_BYTES = 56
const BATCH_COUNT_AT = 32

/** Key and value buffers for one batched bpf(2) call. */
export class Entries {
  count = 0
  readonly max: number
  readonly keyBytes: number
  readonly valueBytes: number
  readonly keys: libc.NativeMemory
  readonly values: libc.NativeMemory

  constructor(max: number, keyBytes: number, valueBytes: number) {
    this.max = max
    this.keyBytes = keyBytes
    this.valueBytes = valueBytes
    this.keys = new libc.NativeMemory(max * keyBytes)
    this.values = new libc.NativeMemory(max * valueBytes)
  }

  get full(): boolean {
    return this.count === this.max
  }

  /**
   * True if the last key in this batch equals the next key in `other`, which is already written at index `other.count`.
   */
  endsLike(other: Entries): boolean {
    if (this.count === 0) return false
    const here = (this.count - 1) * this.keyBytes
    const there = other.count * this.keyBytes
    for (let i = 0; i < this.keyBytes; i++) {
      if (this.keys.bytes[here + i] !== other.keys.bytes[there + i]) return false
    }
    return true
  }
}

/**
 * An eBPF hash map. Updates are batched, because one system call costs as much as processing a packet. All buffers are
 * preallocated, so nothing is allocated per entry.
 */
export class HashMap {
  readonly #batch = new libc.NativeMemory(BATCH_ATTRIBUTES_BYTES)
  readonly #element = new libc.NativeMemory(ELEMENT_ATTRIBUTES_BYTES)
  /** Opaque cursor for batched iteration, sized for what the kernel stores in it. */
  readonly #cursor = new libc.NativeMemory(16)

  /** @param fd the map's file descriptor, or -1 if there is no map yet */
  constructor(fd: number) {
    this.use(fd)
  }

  /** Switches to another map with the same key and value sizes. */
  use(fd: number): void {
    this.#batch.view.setInt32(36, fd, true)
    this.#element.view.setInt32(0, fd, true)
  }

  /** True if the kernel supports batched map operations (Linux 5.6). Sets errno if not. */
  takesBatches(): boolean {
    return this.#run(MAP_DELETE_BATCH, new Entries(0, 0, 0), 0)
  }

  /**
   * Adds entries. Returns `entries.count` on success. On failure, returns the index from which the caller must retry.
   */
  add(entries: Entries): number {
    return this.#run(MAP_UPDATE_BATCH, entries, 0) ? entries.count : 0
  }

  /** Removes entries and ignores missing keys. Returns false and sets errno on failure. */
  remove(entries: Entries): boolean {
    for (let done = 0; done < entries.count;) {
      if (this.#run(MAP_DELETE_BATCH, entries, done)) return true
      // The batch stops at a key that the LRU map has already evicted. Continue with the remaining keys.
      const before = this.#batch.view.getUint32(BATCH_COUNT_AT, true)
      if (libc.errno() === libc.ENOENT && done + before < entries.count) {
        done += before + 1
        continue
      }
      while (done < entries.count) if (!this.removeOne(entries, done++)) return false
    }
    return true
  }

  addOne(entries: Entries, index: number): boolean {
    return this.#runOne(MAP_UPDATE_ELEM, entries, index, ELEMENT_ATTRIBUTES_BYTES)
  }

  /** Removes the entry at `index` and ignores a missing key. Returns false and sets errno on failure. */
  removeOne(entries: Entries, index: number): boolean {
    return this.#runOne(MAP_DELETE_ELEM, entries, index, DELETION_ATTRIBUTES_BYTES) || libc.errno() === libc.ENOENT
  }

  /** Looks up the key at `index` and stores its value at the same index. Returns false if the key is missing. */
  find(entries: Entries, index: number): boolean {
    return this.#runOne(MAP_LOOKUP_ELEM, entries, index, ELEMENT_ATTRIBUTES_BYTES)
  }

  /** Stores the key that follows the first key of `entries` as its value; after a missing key, the map's first key. */
  findNextKey(entries: Entries): boolean {
    return this.#runOne(MAP_GET_NEXT_KEY, entries, 0, ELEMENT_ATTRIBUTES_BYTES)
  }

  /**
   * Reads the next batch of map entries into `entries`. Concurrent updates may cause duplicates or omissions.
   * @param isFirst true to restart from the beginning
   * @returns true if more entries may follow
   */
  walk(entries: Entries, isFirst: boolean): boolean {
    const { view } = this.#batch
    entries.count = entries.max
    putAddress(view, 0, isFirst ? 0 : this.#cursor.address)
    putAddress(view, 8, this.#cursor.address)
    const more = this.#run(MAP_LOOKUP_BATCH, entries, 0)
    // The last batch is returned with ENOENT.
    entries.count = more || libc.errno() === libc.ENOENT ? view.getUint32(BATCH_COUNT_AT, true) : 0
    putAddress(view, 0, 0)
    putAddress(view, 8, 0)
    return more
  }

  #run(command: number, entries: Entries, from: number): boolean {
    const { view, address } = this.#batch
    putAddress(view, 16, entries.keys.address + from * entries.keyBytes)
    putAddress(view, 24, entries.values.address + from * entries.valueBytes)
    view.setUint32(BATCH_COUNT_AT, entries.count - from, true)
    return libc.bpf(command, address, BATCH_ATTRIBUTES_BYTES) >= 0
  }

  #runOne(command: number, entries: Entries, index: number, bytes: number): boolean {
    const { view, address } = this.#element
    putAddress(view, 8, entries.keys.address + index * entries.keyBytes)
    putAddress(view, 16, entries.values.address + index * entries.valueBytes)
    return libc.bpf(command, address, bytes) >= 0
  }
}

/** Writes a 64-bit pointer into a kernel ABI structure. */
export function putAddress(view: DataView, at: number, address: number): void {
  view.setUint32(at, address >>> 0, true)
  view.setUint32(at + 4, Math.floor(address / 0x1_0000_0000), true)
}

const PROT_READ_WRITE = 3
const MAP_SHARED = 1
const PAGE_BYTES = 4_096
const FAILED = 0xffff_ffff_ffff_ffffn

const library = koffi.load('libc.so.6')
const mmap = library.func('mmap', 'uint64', ['uintptr_t', 'size_t', 'int', 'int', 'int', 'long']) as (
  ...args: number[]
) => number | bigint
const munmap = library.func('munmap', 'int', ['uintptr_t', 'size_t']) as (address: number, bytes: number) => number

/** A memory-mapped array map. Reads and writes need no system call. */
export class Mapping {
  readonly view: DataView
  readonly bytes: Uint8Array
  /** View for atomic access to words that both user space and the eBPF programs write. */
  readonly words: Int32Array
  readonly #address: number
  readonly #length: number

  /** @throws HostError E_NO_BPF */
  constructor(fd: number, bytes: number) {
    this.#length = Math.ceil(bytes / PAGE_BYTES) * PAGE_BYTES
    const address = mmap(0, this.#length, PROT_READ_WRITE, MAP_SHARED, fd, 0)
    if (BigInt(address) === FAILED) {
      throw new HostError(
        'E_NO_BPF',
        `cannot mmap an eBPF map: ${libc.describeErrno(koffi.errno())}`,
        'Use Linux 5.5 or later, and make sure that several megabytes of memory are free.',
      )
    }
    this.#address = Number(address)
    const buffer = koffi.view(this.#address, this.#length)
    this.view = new DataView(buffer)
    this.bytes = new Uint8Array(buffer)
    this.words = new Int32Array(buffer)
  }

  /** Unmaps the memory. Any later access crashes the process, so call this last. */
  close(): void {
    munmap(this.#address, this.#length)
  }
}

export type MapMemory = Omit<Mapping, 'close'>
