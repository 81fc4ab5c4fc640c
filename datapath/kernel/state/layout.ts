/**
 * Layout of the memory that the worker shares with the eBPF programs. The constants mirror layout.h, which documents
 * them, and test/datapath/kernel/layout.test.ts checks that both agree. The layouts of released versions are at the
 * end.
 */

export const LAYOUT = 3
export const TICK_SHIFT = 20
export const UNIT_SHIFT = 8

export const HERE = 0xffff
export const MEMBERS = 1_024
export const ADDRESSES = 4_096
export const SENDERS = 4_096
export const PROBES = 8
export const TABLES = 16
export const SLOTS = 131_072
export const IPV6_APART = 0x80
export const QUIC_SHIFT = 13
export const EVENTS = 16_384
export const SPANS = 8
export const SPAN_SHIFT = 7

export const NO_LIMIT = 0xffff_ffff

export const STATE_HALF_OPEN = 0
export const STATE_OPENED = 1
export const STATE_LASTED = 2
export const STATE_ENDED = 3
export const STATE_RESET = 4

export const MODE_MAC = 1
export const MODE_IPIP = 2

export const MEMBER_ELIGIBLE = 1
export const MEMBER_FORWARD = 2

export const ADDRESS_PUBLISHED = 1
export const ADDRESS_OWN = 2
export const ADDRESS_MEMBER = 4
export const ADDRESS_CLEAR = 8
export const ADDRESS_ANYCAST = 16
export const ADDRESS_LEFT = 32
export const ADDRESS_ALIAS = 64
export const ADDRESS_HAS_ALIAS = 128
export const ADDRESS_TAKEN_OVER = 256

/** Values of `enum event_type`, in order. */
export const EVENT_TYPES = ['syn', 'opened', 'packet', 'client'] as const

/** Offsets in `struct flow_key`. All fields except the protocol are in network byte order. */
export const KEY = { client: 0, published: 4, clientPort: 8, publishedPort: 10, protocol: 12, bytes: 16 } as const

export const TAKEN = 0xffff_ffff
export const KNOWN_STATE = 7
export const KNOWN_WATCHED = 8
export const KNOWN_STRAYED = 16
export const KNOWN_UDP = 32
export const GENERATION_SHIFT = 8
export const GENERATION_MASK = 0x1fff
export const DESTINATION_SHIFT = 21
export const PLACES = 4

/** Offsets in `struct known`. */
export const KNOWN = {
  client: 0,
  clientPort: 4,
  published: 8,
  what: 12,
  initial: 16,
  next: 20,
  acknowledged: 24,
  seen: 28,
  report: 30,
  bytes: 32,
} as const

/** Offsets in `struct half_open`. */
export const HALF_OPEN = { hash: 0, generation: 8, initial: 12, created: 16, destination: 20, bytes: 24 } as const
export const BUCKET_HALF_OPEN_FLOWS = 2
/** Offsets in `struct bucket`. */
export const BUCKET = { openings: 0, present: 48, bytes: 64 } as const

/** Offsets in `struct member`. */
export const MEMBER = {
  generation: 0,
  address: 4,
  ifindex: 8,
  size: 12,
  mac: 16,
  own_mac: 22,
  mode: 28,
  flags: 29,
  port: 30,
  bytes: 32,
} as const

/** Offsets in `struct address`. */
export const ADDRESS = { address: 0, flags: 4, successor: 6, ours_since: 8, counterpart: 8, bytes: 12 } as const

/** Added to the offset in `settled` of `struct table`. */
export const SETTLED_AT = 2

/** Offsets in `struct table`. */
export const TABLE = {
  limit: 0,
  opening_max: 4,
  stateless: 8,
  ring_at: 12,
  ring_slots: 16,
  stable_at: 20,
  stable_slots: 24,
  settled: 28,
  refusing: 32,
  bytes: 160,
} as const

/** Offsets in `struct config`. */
export const CONFIG = {
  version: 0,
  self: 4,
  wgIngress: 8,
  offloads_tunnels: 12,
  members: 16,
  addresses: 32_784,
  senders: 81_936,
  tcp: 114_704,
  udp: 180_240,
  tables: 245_776,
  slots: 248_336,
  bytes: 510_480,
} as const

/** Offsets in `struct span`. */
export const SPAN = { number: 0, here: 4, all: 8, asked: 12, bytes: 16 } as const

/** Offsets in `struct shared`. */
export const SHARED = {
  layout: 0,
  current: 4,
  lease: 8,
  crowded: 12,
  active: 16,
  correction: 20,
  buckets: 24,
  slept: 28,
  key: 32,
  factors: 48,
  places_shift: 72,
  cursors: 76,
  spans: 140,
  written: 268,
  read: 272,
  quic: 276,
  events: 65_812,
  images: 852_248,
  bytes: 1_873_208,
} as const

/** Offsets in `struct event`. */
export const EVENT = {
  key: 0,
  sequence: 16,
  acknowledged: 20,
  initial: 24,
  generation: 28,
  destination: 32,
  payload: 34,
  kind: 36,
  tcp_flags: 37,
  is_apart: 38,
  stamp: 40,
  bytes: 48,
} as const

/** Values of `enum counter`, in order. */
export const KERNEL_COUNTERS = [
  'here',
  'mac',
  'ipip',
  'stripped',
  'flowsHere',
  'flowsSent',
  'flowsReceived',
  'leaseExpired',
  'crowded',
  'toSuccessor',
  'passOptions',
  'passFragment',
  'passProtocol',
  'passUnknown',
  'passDestination',
  'passSize',
  'passNews',
  'passStale',
  'passTunnel',
  'passOdd',
  'passWatched',
  'changeFailed',
  'innerOutside',
  'innerReply',
  'returned',
  'tunnelBytes',
  'passQuic',
  'loop',
] as const
export type KernelCounter = (typeof KERNEL_COUNTERS)[number]

/** Offsets in `struct per_cpu`. */
export const PER_CPU = { counters: 0, clock: 248, bytes: 256 } as const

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
export function lastingMs(ticks: number): number {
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
  published: number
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
  key: { client: number; published: number; clientPort: number; bytes: number }
  /** Value type of the `flows` map. */
  flow: FlowLayout | KnownLayout
  /** Flows per bucket of the `known` map (since layout 3). */
  places?: number
  opening: { hash: number; generation: number; initial: number; created: number; destination: number; bytes: number }
  /** A bucket of `count` half-open flows. */
  bucket: { openings: number; count: number; bytes: number }
  shared: { current: number; buckets: number; factors: number; places_shift?: number; images: number; bytes: number }
  image: { members: number; addresses: number; senders: number; bytes: number }
  member: {
    generation: number
    address: number
    ifindex: number
    size: number
    mac: number
    own_mac: number
    mode: number
    flags: number
    /** UDP encapsulation port. Zero in versions without UDP encapsulation. */
    port: number
    bytes: number
  }
  address: { address: number; flags: number; successor: number; ours_since: number; bytes: number }
  /** Array lengths in `struct config`. */
  counts: { members: number; addresses: number; senders: number }
}

/** Offsets that layouts 2 and 3 share. */
const SINCE_2 = {
  key: { client: 0, published: 4, clientPort: 8, bytes: 16 },
  opening: { hash: 0, generation: 8, initial: 12, created: 16, destination: 20, bytes: 24 },
  bucket: { openings: 0, count: 2, bytes: 64 },
  image: { members: 16, addresses: 32_784, senders: 81_936, bytes: 442_896 },
  member: {
    generation: 0,
    address: 4,
    ifindex: 8,
    size: 12,
    mac: 16,
    own_mac: 22,
    mode: 28,
    flags: 29,
    port: 30,
    bytes: 32,
  },
  address: { address: 0, flags: 4, successor: 6, ours_since: 8, bytes: 12 },
  counts: { members: 1_024, addresses: 4_096, senders: 4_096 },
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
    ...SINCE_2,
    flow: {
      client: 0,
      clientPort: 4,
      published: 8,
      what: 12,
      initial: 16,
      next: 20,
      acknowledged: 24,
      seen: 28,
      bytes: 32,
    },
    places: 4,
    shared: { current: 4, buckets: 24, factors: 48, places_shift: 72, images: 852_248, bytes: 1_873_208 },
    image: { ...SINCE_2.image, bytes: 510_480 },
  },
}
