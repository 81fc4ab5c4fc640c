/**
 * Layout of the memory that the worker shares with the eBPF programs. The constants and offsets are generated from
 * layout.h, which documents them. This file adds time conversions and the layouts of released versions.
 */
import { ENUM_COUNTER, ENUM_EVENT_TYPE, TICK_SHIFT } from './layout.generated.ts'

export * from './layout.generated.ts'
export { FLOW_KEY as KEY } from './layout.generated.ts'

/** Names of the values of `enum event_type` and `enum counter`, in order. */
export const EVENT_TYPES = Object.keys(ENUM_EVENT_TYPE) as (keyof typeof ENUM_EVENT_TYPE)[]
export const KERNEL_COUNTERS = Object.keys(ENUM_COUNTER) as KernelCounter[]
export type KernelCounter = keyof typeof ENUM_COUNTER

const TICK_MS = 2 ** TICK_SHIFT / 1e6
/**
 * Maximum distance of a converted time from now: a quarter of the 32-bit tick range. Times further away, including
 * infinite ones, are clamped to this distance.
 */
const HORIZON_MS = 2 ** 30 * TICK_MS

/**
 * Converts CLOCK_BOOTTIME in ms to the 32-bit ticks that the eBPF programs use.
 * @param nowMs the current time, used to clamp `timeMs`
 */
export function ticksOf(timeMs: number, nowMs: number): number {
  const near = Math.max(nowMs - HORIZON_MS, Math.min(nowMs + HORIZON_MS, timeMs))
  return Math.floor(near / TICK_MS) >>> 0
}

/** Converts a duration in ticks to ms. */
export function ticksToMs(ticks: number): number {
  return ticks * TICK_MS
}

/**
 * Converts ticks to CLOCK_BOOTTIME in ms.
 * @param nowMs the current time, which resolves wraparound. Times slightly in the future are clamped to it.
 */
export function timeOf(ticks: number, nowMs: number): number {
  return nowMs - Math.max(0, (ticksOf(nowMs, nowMs) - ticks) | 0) * TICK_MS
}

// ── layouts of released versions ─────────────────────────────────────────────────────────────────────────────────────

/** Flow entry field offsets that all layouts have. `seen` is the time of the last packet. */
interface FlowPlaces {
  initial: number
  next: number
  acknowledged: number
  seen: number
  bytes: number
}
/**
 * `struct known` (since layout 3). It includes the key and packs the forwarding state into `what`. `seen` has 16 bits.
 */
export interface KnownLayout extends FlowPlaces {
  client: number
  clientPort: number
  vip: number
  what: number
}
/** `struct flow` (up to layout 2). `seen` has 32 bits. */
export interface FlowLayout extends FlowPlaces {
  generation: number
  destination: number
  state: number
}

/** Byte offsets and sizes of one layout version. Byte order and state, mode and flag values are as in layout.h. */
export interface Layout {
  key: { client: number; vip: number; clientPort: number; bytes: number }
  /** Value type of the `flows` map. */
  flow: FlowLayout | KnownLayout
  /** Flows per bucket of the `known` map (since layout 3). */
  places?: number
  opening: { hash: number; generation: number; initial: number; created: number; destination: number; bytes: number }
  /** A bucket of `count` half-open flows. */
  bucket: { openings: number; count: number; bytes: number }
  shared: { current: number; buckets: number; factors: number; placesShift?: number; images: number; bytes: number }
  image: { members: number; addresses: number; senders: number; bytes: number }
  member: {
    generation: number
    address: number
    ifindex: number
    size: number
    mac: number
    ownMac: number
    mode: number
    flags: number
    /** UDP encapsulation port. Zero in versions without UDP encapsulation. */
    port: number
    bytes: number
  }
  address: { address: number; flags: number; successor: number; oursSince: number; bytes: number }
  /** Array lengths in `struct config`. */
  counts: { members: number; addresses: number; senders: number }
}

/** Offsets in layout 2, most of which later layouts share. */
const SINCE_2 = {
  key: { client: 0, vip: 4, clientPort: 8, bytes: 16 },
  opening: { hash: 0, generation: 8, initial: 12, created: 16, destination: 20, bytes: 24 },
  bucket: { openings: 0, count: 2, bytes: 64 },
  image: { members: 16, addresses: 32_784, senders: 81_936, bytes: 442_896 },
  member: {
    generation: 0,
    address: 4,
    ifindex: 8,
    size: 12,
    mac: 16,
    ownMac: 22,
    mode: 28,
    flags: 29,
    port: 30,
    bytes: 32,
  },
  address: { address: 0, flags: 4, successor: 6, oursSince: 8, bytes: 12 },
  counts: { members: 1_024, addresses: 4_096, senders: 4_096 },
} as const

const SINCE_3 = {
  ...SINCE_2,
  flow: {
    client: 0,
    clientPort: 4,
    vip: 8,
    what: 12,
    initial: 16,
    next: 20,
    acknowledged: 24,
    seen: 28,
    bytes: 32,
  },
  places: 4,
} as const

const SINCE_4 = {
  ...SINCE_3,
  address: { ...SINCE_2.address, bytes: 16 },
  counts: { ...SINCE_2.counts, addresses: 8_192 },
} as const

/**
 * Map layouts of all versions whose programs may still be attached during an upgrade. predecessor.ts uses them to
 * migrate flows, handshakes and peers. Never change an existing entry: add a new one for each new layout in layout.h.
 * In every layout, the first word of `shared` is the layout number.
 */
export const LAYOUTS: Readonly<Record<number, Layout>> = {
  // Version 0.1.0 uses layout 2.
  2: {
    ...SINCE_2,
    flow: { generation: 0, destination: 4, state: 6, initial: 8, next: 12, acknowledged: 16, seen: 24, bytes: 32 },
    shared: { current: 4, buckets: 24, factors: 48, images: 786_704, bytes: 1_672_496 },
  },
  3: {
    ...SINCE_3,
    shared: { current: 4, buckets: 24, factors: 48, placesShift: 72, images: 852_248, bytes: 1_873_208 },
    image: { ...SINCE_2.image, bytes: 510_480 },
  },
  4: {
    ...SINCE_4,
    shared: { current: 4, buckets: 24, factors: 48, placesShift: 72, images: 856_288, bytes: 1_462_576 },
    image: { members: 40, addresses: 32_808, senders: 163_880, bytes: 303_144 },
  },
  5: {
    ...SINCE_4,
    bucket: { ...SINCE_2.bucket, bytes: 128 },
    shared: { current: 4, buckets: 24, factors: 48, placesShift: 72, images: 864_480, bytes: 1_634_608 },
    image: { members: 40, addresses: 32_808, senders: 163_880, bytes: 385_064 },
  },
}
