/**
 * The state of the paths to each peer, in shared memory. The prober writes it and the control plane reads it, without
 * message passing. Entries are indexed by member index. An index can be reused for another node, so readers must also
 * check the index's generation number.
 */
import { MEMBERS_MAX, type ProbeOrigin } from '../snapshot.ts'

/** State of a path. It is `unknown` until the first probe result. */
export type PathState = 'unknown' | 'up' | 'down'

export const PATH_UNKNOWN = 0
export const PATH_UP = 1
export const PATH_DOWN = 2
const NAMES: readonly PathState[] = ['unknown', 'up', 'down']

/** Indexed by `ProbeOrigin`. */
export const CLIENT_FAMILIES = [undefined, 'IPv4', 'IPv6'] as const

/** Path types, used as array offsets. */
export const BY_MAC = 0
export const BY_IPIP = 1
export const BY_NAT = 2
export type PathType = typeof BY_MAC | typeof BY_IPIP | typeof BY_NAT
/**
 * Normal IP routing between node IPs. It carries probe replies but no redirected packets. If all forwarding paths from
 * this node to a peer fail, replies sent this way let the peer see that its own paths to this node still work.
 */
export const DIRECT = 3
/** All paths for redirected packets, in order of preference. */
export const PATH_TYPES: readonly PathType[] = [BY_MAC, BY_IPIP, BY_NAT]
/** Number of array slots per peer. */
export const PATH_TYPE_COUNT = 3

/** A test probe of `dpr doctor --cluster`. It changes no path state. */
export interface TestProbe {
  pathType: PathType
  /** Size, including the outer header if tunneled. */
  bytes: number
  /** Whether the outer header has IP protocol 41, like tunneled IPv6 packets. */
  isProtocol41?: true
  /** Default: the node itself. */
  origin?: ProbeOrigin
}

/** The test probes for the peer with this node IP. */
export interface TestTarget {
  address: number
  probes: readonly TestProbe[]
}

/** Maximum number of test probes in a `TestTarget`: seven sizes on two paths, protocol 41, and two client probes. */
export const TEST_PROBES_MAX = 10

/** State and RTT of one path to one peer. */
export interface PathFigures {
  state: PathState
  /** Set if the path is down because it drops packets of this family's clients, although it passes others. */
  filtered?: 'IPv4' | 'IPv6' | undefined
  /** Time of the last reply (CLOCK_BOOTTIME, ms); 0 if there has been none. */
  lastAnswerMs: number
  /** Time of the first reply since the last probe timeout; 0 if there has been no reply. */
  answeringSinceMs: number
  /** When the first probe of the latest series of timeouts was sent; 0 or absent if there has been none. */
  lostSinceMs?: number
  /** Smoothed RTT in µs; 0 if not measured yet. */
  rttMicros: number
  /**
   * Minimum RTT in µs, which excludes queueing and scheduling delays; 0 if not measured yet. An overdue path has the
   * probe timeout instead, so that the scores avoid it.
   */
  leastRttMicros: number
}

export interface MemberPaths {
  mac: PathFigures
  ipip: PathFigures
  nat: PathFigures
  /** Path MTU in bytes of the tunnel (including the outer header), or of a routed `nat` path. */
  tunnelMtu: number
}

/** Reads the path states directly from shared memory. */
export interface DatapathPaths {
  /** Incremented whenever a path state, filter or tunnel MTU changes, or a path starts or stops being overdue. */
  readonly version: number
  /** The paths to a peer; undefined if the datapath has not yet received a snapshot with this index and generation. */
  member(index: number, generation: number): MemberPaths | undefined
}

/** Shared arrays. Per-peer arrays use the member index; per-path arrays use PATH_TYPE_COUNT × index + path. */
export interface SharedPaths {
  readonly version: Uint32Array
  readonly generation: Uint32Array
  readonly state: Uint8Array
  readonly filtered: Uint8Array
  readonly lastAnswerMs: Float64Array
  readonly answeringSinceMs: Float64Array
  readonly lostSinceMs: Float64Array
  readonly rttMicros: Float64Array
  readonly leastRttMicros: Float64Array
  readonly tunnelMtu: Int32Array
}

const VERSION_BYTES = 8
const BYTES_PER_MEMBER = PATH_TYPE_COUNT * (5 * 8 + 2) + 4 + 4

export function sharedPathsBuffer(): SharedArrayBuffer {
  return new SharedArrayBuffer(VERSION_BYTES + MEMBERS_MAX * BYTES_PER_MEMBER)
}

export function sharedPaths(buffer: SharedArrayBuffer): SharedPaths {
  let at = VERSION_BYTES
  const next = (bytesEach: number): number => {
    const start = at
    at += bytesEach * MEMBERS_MAX
    return start
  }
  return {
    version: new Uint32Array(buffer, 0, 1),
    lastAnswerMs: new Float64Array(buffer, next(PATH_TYPE_COUNT * 8), PATH_TYPE_COUNT * MEMBERS_MAX),
    answeringSinceMs: new Float64Array(buffer, next(PATH_TYPE_COUNT * 8), PATH_TYPE_COUNT * MEMBERS_MAX),
    lostSinceMs: new Float64Array(buffer, next(PATH_TYPE_COUNT * 8), PATH_TYPE_COUNT * MEMBERS_MAX),
    rttMicros: new Float64Array(buffer, next(PATH_TYPE_COUNT * 8), PATH_TYPE_COUNT * MEMBERS_MAX),
    leastRttMicros: new Float64Array(buffer, next(PATH_TYPE_COUNT * 8), PATH_TYPE_COUNT * MEMBERS_MAX),
    generation: new Uint32Array(buffer, next(4), MEMBERS_MAX),
    tunnelMtu: new Int32Array(buffer, next(4), MEMBERS_MAX),
    state: new Uint8Array(buffer, next(PATH_TYPE_COUNT), PATH_TYPE_COUNT * MEMBERS_MAX),
    filtered: new Uint8Array(buffer, next(PATH_TYPE_COUNT), PATH_TYPE_COUNT * MEMBERS_MAX),
  }
}

/** Orders earlier accesses before later ones, which arm64 does not do by itself. Floats have no atomic operations. */
export function fence({ version }: SharedPaths): void {
  Atomics.add(version, 0, 0)
}

export function readPaths(shared: SharedPaths): DatapathPaths {
  const figures = (slot: number): PathFigures => {
    const state = NAMES[Atomics.load(shared.state, slot)]!
    const lastAnswerMs = shared.lastAnswerMs[slot]!
    fence(shared)
    return {
      state,
      filtered: CLIENT_FAMILIES[shared.filtered[slot]!],
      lastAnswerMs,
      answeringSinceMs: shared.answeringSinceMs[slot]!,
      lostSinceMs: shared.lostSinceMs[slot]!,
      rttMicros: shared.rttMicros[slot]!,
      leastRttMicros: shared.leastRttMicros[slot]!,
    }
  }
  return {
    version: Atomics.load(shared.version, 0),
    member: (index, generation) =>
      index >= MEMBERS_MAX || Atomics.load(shared.generation, index) !== generation
        ? undefined
        : {
            mac: figures(PATH_TYPE_COUNT * index + BY_MAC),
            ipip: figures(PATH_TYPE_COUNT * index + BY_IPIP),
            nat: figures(PATH_TYPE_COUNT * index + BY_NAT),
            tunnelMtu: shared.tunnelMtu[index]!,
          },
  }
}
