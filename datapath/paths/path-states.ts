/**
 * States of an engine's ways to each member, in memory that it shares with the control plane: the prober writes, the
 * control plane reads, no message passes. They are by member index; an entry counts only with the generation of its holder.
 */
import { MEMBERS_MAX } from '../counters.ts'

/** State of a way; `unknown`: nobody has answered yet. */
export type PathState = 'unknown' | 'up' | 'down'

export const PATH_UNKNOWN = 0
export const PATH_UP = 1
export const PATH_DOWN = 2
const NAMES: readonly PathState[] = ['unknown', 'up', 'down']

/** The ways to a member, as slots of the arrays. */
export const BY_MAC = 0
export const BY_IPIP = 1
export const BY_NAT = 2
export type Way = typeof BY_MAC | typeof BY_IPIP | typeof BY_NAT
/**
 * The way from node address to node address, as of any packet: no way of redirected packets, but answers take it too. Where
 * all ways to a member are cut in one direction, it is how that member learns that the other direction is not.
 */
export const DIRECT = 3
/** All ways of redirected packets, the better ones first. */
export const WAYS: readonly Way[] = [BY_MAC, BY_IPIP, BY_NAT]
/** Slots of a member in the arrays that are by way. */
export const WAY_COUNT = 3

/** One way to one member. */
export interface PathFigures {
  state: PathState
  /** CLOCK_BOOTTIME of the last answer, ms; 0: there was none. */
  lastAnswerMs: number
  /** Smoothed round trip, µs; 0: none yet. */
  rttMicros: number
  /** Round trip without queueing and scheduling delays, µs; 0: none yet. */
  leastRttMicros: number
}

export interface MemberPaths {
  mac: PathFigures
  ipip: PathFigures
  nat: PathFigures
  /** Largest packet that reaches the member by a tunnel (outer header included), or behind a router by `nat`, bytes. */
  tunnelMtu: number
}

/** Reads the ways of an engine from shared memory, without a round trip. */
export interface EnginePaths {
  /** Grows with every change of a state or of a tunnel's MTU. */
  readonly version: number
  /** The ways to a member; undefined: the engine does not know this holder of the index yet. */
  member(index: number, generation: number): MemberPaths | undefined
}

/** Arrays by member index; states, answers and round trips by WAY_COUNT × index + way. */
export interface SharedPaths {
  readonly version: Uint32Array
  readonly generation: Uint32Array
  readonly state: Uint8Array
  readonly lastAnswerMs: Float64Array
  readonly rttMicros: Float64Array
  readonly leastRttMicros: Float64Array
  readonly tunnelMtu: Int32Array
}

const VERSION_BYTES = 8
const BYTES_PER_MEMBER = WAY_COUNT * (8 + 8 + 8 + 1) + 4 + 4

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
    lastAnswerMs: new Float64Array(buffer, next(WAY_COUNT * 8), WAY_COUNT * MEMBERS_MAX),
    rttMicros: new Float64Array(buffer, next(WAY_COUNT * 8), WAY_COUNT * MEMBERS_MAX),
    leastRttMicros: new Float64Array(buffer, next(WAY_COUNT * 8), WAY_COUNT * MEMBERS_MAX),
    generation: new Uint32Array(buffer, next(4), MEMBERS_MAX),
    tunnelMtu: new Int32Array(buffer, next(4), MEMBERS_MAX),
    state: new Uint8Array(buffer, next(WAY_COUNT), WAY_COUNT * MEMBERS_MAX),
  }
}

export function readPaths(shared: SharedPaths): EnginePaths {
  const figures = (slot: number): PathFigures => ({
    state: NAMES[shared.state[slot]!]!,
    lastAnswerMs: shared.lastAnswerMs[slot]!,
    rttMicros: shared.rttMicros[slot]!,
    leastRttMicros: shared.leastRttMicros[slot]!,
  })
  return {
    version: Atomics.load(shared.version, 0),
    member: (index, generation) =>
      index >= MEMBERS_MAX || shared.generation[index] !== generation
        ? undefined
        : {
            mac: figures(WAY_COUNT * index + BY_MAC),
            ipip: figures(WAY_COUNT * index + BY_IPIP),
            nat: figures(WAY_COUNT * index + BY_NAT),
            tunnelMtu: shared.tunnelMtu[index]!,
          },
  }
}
