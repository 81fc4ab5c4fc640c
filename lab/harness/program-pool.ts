/**
 * Reuses loaded eBPF programs between tests. The verifier needs about a second for them, which is a hundred times as
 * long as most tests take.
 */
import { Entries, HashMap } from '../../datapath/kernel/loader/bpf-maps.ts'
import { Programs, type XdpHook } from '../../datapath/kernel/programs.ts'
import type { KernelMaps, KernelMemory } from '../../datapath/kernel/state/kernel-memory.ts'
import { KEY, KNOWN } from '../../datapath/kernel/state/layout.ts'
import { withFrozenClock } from './frozen-clock.ts'

export interface LoadedPrograms {
  programs: Programs
  maps: KernelMaps
  /** Unloads the programs, or empties their maps for the next test. Call it before `memory` is closed. */
  release(memory: KernelMemory): void
}

export interface ProgramsWanted {
  flowTableEntries: number
  hook: XdpHook
  deliveryMaps: Readonly<Record<string, number>> | undefined
  /** Whether the test may attach the programs to an interface. */
  isAttached: boolean
  hasRealClock: boolean
  preciseNs: number | undefined
}

/** Unused programs, by the delivery maps that they share, and then by table size, hook and clock. */
const pools = new Map<ProgramsWanted['deliveryMaps'], Map<string, LoadedPrograms[]>>()
const WALK_ENTRIES = 4_096

/** Returns programs with empty maps. The caller resets the delivery maps. */
export function loadPrograms(wanted: ProgramsWanted): LoadedPrograms {
  const { flowTableEntries, hook, deliveryMaps, isAttached, hasRealClock, preciseNs } = wanted
  const key = `${flowTableEntries} ${hook} ${hasRealClock} ${preciseNs}`
  const free = pools.getOrInsertComputed(deliveryMaps, () => new Map())
  const pool = isAttached ? undefined : free.getOrInsert(key, [])
  const reused = pool?.pop()
  if (reused !== undefined) return reused
  const load = (path?: string): [Programs, KernelMaps] => {
    const programs = new Programs({ flowTableEntries, hook, deliveryMaps, path, log: { warn: () => undefined } })
    return [programs, programs.open().kernel]
  }
  const [programs, maps] = hasRealClock ? load() : withFrozenClock(load, preciseNs)
  const loaded: LoadedPrograms = {
    programs,
    maps,
    release(memory) {
      if (pool === undefined) return programs.close()
      empty(memory)
      pool.push(loaded)
    },
  }
  return loaded
}

function empty({ maps, shared, perCpu, halfOpenFlows, known, handshakes, exits }: KernelMemory): void {
  for (const { bytes } of [shared, perCpu, halfOpenFlows, known, handshakes, exits]) bytes.fill(0)
  const overflow = new HashMap(maps.flows)
  const entries = new Entries(WALK_ENTRIES, KEY.bytes, KNOWN.bytes)
  for (let more = true; more;) {
    more = overflow.walk(entries, true)
    overflow.remove(entries)
  }
}
