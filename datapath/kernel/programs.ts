/**
 * The control side of the bpf engine's programs: loads them, with maps of the right size, or with those of a daemon before this
 * one. The programs of that daemon are still at work then, and go on until ours take their place on each interface at once
 * (classifier.ts): no packet of a redirected flow waits for a daemon that restarts.
 */
import { readFileSync, readdirSync, readlinkSync } from 'node:fs'
import { totalmem } from 'node:os'
import { basename } from 'node:path'
import { getSystemErrorMessage } from 'node:util'
import { type AttachedMap, mapsOf, programId, programName } from './program-info.ts'
import { DatapathError } from '../errors.ts'
import { UNPROVEN_SHARE } from '../rules/flow-table.ts'
import { Classifier, type ClassifierLog, replyPlace } from './classifier.ts'
import { BYPASS_PREFERENCE, IPV6_PROGRAM_PREFERENCE, PROGRAMS_NAME } from '../linux/tc.ts'
import * as libc from '../linux/libc.ts'
import type { KernelMaps } from './kernel-channel.ts'
import { BUCKET, BUCKET_OPENINGS, KNOWN, LANE, LAYOUT, PLACES, SHARED, LAYOUTS } from './layout.ts'
import { type KernelObject, loadObject, attachXdp, xdpProgram } from './libbpf.ts'
import { Mapping } from './bpf-maps.ts'
import { descriptorsOf, type PredecessorMaps } from './predecessor.ts'
import { sinceAtomics } from './refusal.ts'
import { type FilterPlace, filterName, filterProgram, putFilter } from './tc-filter.ts'
import type { InterfaceIdentity } from '../linux/links.ts'

const OBJECT = 'dpr.bpf.o'

/** Names of the programs, by the hook for which they are made. */
export type ProgramName = (typeof ALWAYS)[number] | 'dpr_xdp'
const ALWAYS = ['dpr_tc', 'dpr_tc_ipv6', 'dpr_reply', 'dpr_reply_ipv6'] as const
const MAPS = ['flows', 'known', 'openings', 'lanes', '.bss'] as const
type MapName = (typeof MAPS)[number]
/** Maps that every daemon creates for itself. */
type LoadedMap = MapName | 'handshakes'
/** Names of the maps in the kernel: libbpf puts the object's name in front of `.bss`. */
const KERNEL_NAMES: Readonly<Record<MapName, string>> = {
  flows: 'flows',
  known: 'known',
  openings: 'openings',
  lanes: 'lanes',
  '.bss': 'dpr.bss',
}

/**
 * Largest number of handshakes that are remembered at a time, 1 MB of them: more would lie outside of a processor's caches, and
 * cost each new flow as much as all the rest. Within a second of a flood new flows are placed by the stable table, which needs
 * none.
 */
const OPENINGS_MAX = 32_768
/**
 * Number of the flow table's entries that have the 128 bytes of four places. When the table is full, one flow in ten finds none
 * free where it may lie, and is in the map `flows`, which has room for a quarter of all.
 */
const ENTRIES_PER_BUCKET = 2
const APART_SHARE = 0.25
/** Share of the host's memory that these places may take: 64 MiB where there are 4 GiB. */
const PLACES_MEMORY_SHARE = 1 / 64

export interface ProgramsOptions {
  flowTableEntries: number
  /** Share of unproven flows, see flow-table.ts. */
  unprovenShare?: number | undefined
  /** Hook where packets meet the programs, see `wantsXdp`. */
  hook?: XdpHook
  /** Time to hear of members, see `KernelMaps`; 10 s unless given. */
  awaitsMembersMs?: number
  /** Maps that the programs share with the delivery programs (delivery.ts), by name. Absent: delivery is unchanged. */
  deliveryMaps?: Readonly<Record<string, number>> | undefined
  log: ClassifierLog
}

export class Programs extends Classifier {
  readonly #options: ProgramsOptions
  #object: KernelObject<ProgramName, LoadedMap> | undefined
  readonly #hooks = new Map<number, 'tc' | 'xdp'>()
  /** Whether the programs have the flows of a daemon before this one, and have gone on with them. */
  isContinued = false
  /** Whether they have done so in maps of their own: those of before have another layout or size. */
  isAnew = false

  constructor(options: ProgramsOptions) {
    super(PROGRAMS_NAME, options.log, 'not loaded')
    this.#options = options
  }

  /** Tries whether this host can run the programs. @throws DatapathError as `open` */
  try(): void {
    const entries = { flows: 1, known: 1, openings: 1, lanes: 1 }
    loadObject({ path: OBJECT, programs: ['dpr_tc'], maps: MAPS, entries, since: sinceAtomics() }).close()
  }

  /**
   * Loads the programs.
   * @param interfaces by index, on which a daemon before this one may have left its programs
   * @throws DatapathError E_NO_LIBBPF, E_NO_BPF
   */
  open(interfaces: readonly number[] = []): { kernel: KernelMaps } {
    const { flowTableEntries, unprovenShare = UNPROVEN_SHARE, hook = 'tc', awaitsMembersMs = 10_000 } = this.#options
    const handshakes = Math.min(OPENINGS_MAX, flowTableEntries * unprovenShare)
    const buckets = 2 ** Math.max(1, Math.round(Math.log2(handshakes / BUCKET_OPENINGS)))
    const knownBuckets = knownBucketsOf(flowTableEntries, totalmem())
    const flowsApart = Math.ceil(flowTableEntries * APART_SHARE)
    const processors = processorsOf(readPossible())
    const entries = { flows: flowsApart, known: knownBuckets, openings: buckets, lanes: processors, '.bss': 1 }
    const { kept, predecessor } = mapsBefore(interfaces, entries)
    this.isContinued = kept !== undefined || predecessor !== undefined
    this.isAnew = predecessor !== undefined
    try {
      const { '.bss': _, ...sized } = entries
      const load = (programs: readonly ProgramName[]): KernelObject<ProgramName, LoadedMap> =>
        loadObject({
          path: OBJECT,
          programs,
          maps: [...MAPS, 'handshakes'],
          since: sinceAtomics(),
          ...(kept === undefined && { entries: sized }),
          reused: { ...kept, ...this.#options.deliveryMaps },
        })
      const object = hook === 'tc' ? load(ALWAYS) : loadWithXdp(load, this.#options.log)
      this.#object = object
      if (object.programs.dpr_xdp !== undefined) this.drivers.add(programId(object.programs.dpr_xdp))
      this.use(object.programs.dpr_tc)
      const { '.bss': shared, ...mapped } = object.maps
      const maps = { ...mapped, shared, processors, buckets, knownBuckets, awaitsMembersMs }
      return { kernel: { ...maps, ...(predecessor && { predecessor }) } }
    } catch (error) {
      for (const fd of predecessor === undefined ? [] : descriptorsOf(predecessor)) libc.close(fd)
      throw error
    } finally {
      for (const fd of Object.values(kept ?? {})) libc.close(fd)
    }
  }

  /** Attaches the program by traffic control always, and in the driver where that is wanted and goes. */
  override async attach(link: InterfaceIdentity): Promise<void> {
    await super.attach(link)
    const { hook = 'tc', log } = this.#options
    const program = this.#object?.programs.dpr_xdp
    if (program === undefined || !this.isOn(link.ifindex) || !wantsXdp(hook, link.name)) {
      // A program in the driver would go on with the flows and snapshots of a daemon that is gone.
      removeXdp(link, this.drivers)
      return
    }
    const reason = putXdp(link, program, this.drivers)
    this.#hooks.set(link.ifindex, reason === undefined ? 'xdp' : 'tc')
    if (reason === undefined) return
    log.warn(
      { event: 'hook', interface: link.name, reason },
      'packets that arrive there are decided about by tc, not by xdp',
    )
  }

  override attachIpv6({ name, ifindex }: InterfaceIdentity): void {
    const program = this.#object?.programs.dpr_tc_ipv6
    if (program === undefined || !this.isOn(ifindex)) return
    const place = { ifindex, priority: IPV6_PROGRAM_PREFERENCE, isIpv6: true } as const
    const { errno, reason } = putFilter(place, program, PROGRAMS_NAME)
    if (errno === 0) return
    this.#options.log.warn(
      { event: 'hook', interface: name, reason },
      'packets of IPv6 that arrive there pass through the engine’s worker',
    )
  }

  override attachReplies(link: InterfaceIdentity, hasIpv6 = false): void {
    this.#attachReplies(link, replyPlace(link), this.#object?.programs.dpr_reply)
    if (hasIpv6) this.#attachReplies(link, replyPlace(link, true), this.#object?.programs.dpr_reply_ipv6)
  }

  #attachReplies({ name }: InterfaceIdentity, place: FilterPlace, program: number | undefined): void {
    // Replacing the program by itself would be news to whoever hears of filters.
    if (program === undefined || filterProgram(place) === programId(program)) return
    const isForeign = ![undefined, PROGRAMS_NAME].includes(filterName(place))
    const { errno, reason } = isForeign
      ? { errno: -1, reason: `preference ${place.priority} at egress holds another filter` }
      : putFilter(place, program, PROGRAMS_NAME)
    if (errno === 0) return
    this.#options.log.warn(
      { event: 'hook', interface: name, reason },
      'replies that other hosts have to send on pass through the engine’s worker',
    )
  }

  override forget(ifindex: number): void {
    super.forget(ifindex)
    this.#hooks.delete(ifindex)
  }

  /** Hook in use: `xdp` if any interface has the program in its driver. */
  get hook(): 'tc' | 'xdp' {
    return [...this.#hooks.values()].includes('xdp') ? 'xdp' : 'tc'
  }

  /** Descriptor of a program that is loaded. */
  fd(name: ProgramName): number | undefined {
    return this.#object?.programs[name]
  }

  /** Lets programs and maps go. Take them off the interfaces first, or they stay at work. Idempotent. */
  close(): void {
    this.use('closed')
    this.#object?.close()
    this.#object = undefined
  }
}

/** Loads the program for drivers as well, which needs Linux 5.18; an older kernel does without it. */
export function loadWithXdp<Loaded>(load: (programs: readonly ProgramName[]) => Loaded, log: ClassifierLog): Loaded {
  try {
    return load([...ALWAYS, 'dpr_xdp'])
  } catch (error) {
    if (!(error instanceof DatapathError) || error.code !== 'E_NO_BPF') throw error
    const withoutXdp = load(ALWAYS)
    log.warn({ event: 'hook', reason: error.message }, 'packets are decided about by tc on every interface, not by xdp')
    return withoutXdp
  }
}

interface MapsBefore {
  /** Maps that are as this version would make them. */
  kept?: Record<MapName, number>
  /** Other maps, of a layout that this version knows. */
  predecessor?: PredecessorMaps
}

/** Finds the maps of programs that are at work on one of the interfaces. */
function mapsBefore(interfaces: readonly number[], entries: Readonly<Record<MapName, number>>): MapsBefore {
  const sizes: Readonly<Record<MapName, number>> = {
    flows: KNOWN.bytes,
    known: PLACES * KNOWN.bytes,
    openings: BUCKET.bytes,
    lanes: LANE.bytes,
    '.bss': SHARED.bytes,
  }
  for (const ifindex of interfaces) {
    const place = { ifindex, priority: BYPASS_PREFERENCE }
    const program = filterProgram(place)
    const found = program === undefined ? [] : mapsOf(program)
    const named = MAPS.map((name) => found.find((map) => map.name === KERNEL_NAMES[name]))
    const close = (needed: readonly (AttachedMap | undefined)[]): void => {
      for (const map of found) if (!needed.includes(map)) libc.close(map.fd)
    }
    const [flows, known, openings, , shared] = named
    const layout = shared === undefined ? 0 : layoutOf(shared.fd)
    const fits = MAPS.every((name, i) => named[i]?.entriesMax === entries[name] && named[i]?.valueBytes === sizes[name])
    if (fits && layout === LAYOUT) {
      close(named)
      return { kept: Object.fromEntries(MAPS.map((name, i) => [name, named[i]!.fd])) as Record<MapName, number> }
    }
    const before = LAYOUTS[layout]
    if (program === undefined || before === undefined || flows === undefined || openings === undefined) {
      close([])
      continue
    }
    close([flows, known, openings, shared])
    const places = interfaces.map((index) => ({ ...place, ifindex: index }))
    const fds = { flows: flows.fd, openings: openings.fd, shared: shared!.fd, ...(known && { known: known.fd }) }
    const counts = {
      flows: flows.entriesMax,
      openings: openings.entriesMax,
      ...(known && { known: known.entriesMax }),
    }
    return { predecessor: { ...fds, layout: before, sizes: counts, places, program } }
  }
  return {}
}

/** Reads the number of a layout: the first word, whatever is behind it. */
function layoutOf(sharedFd: number): number {
  const shared = new Mapping(sharedFd, 4)
  const layout = shared.view.getUint32(SHARED.layout, true)
  shared.close()
  return layout
}

/** Reads which processors there may ever be: virtual machines get more while they run. @throws DatapathError E_NO_BPF where there is no /sys */
function readPossible(): string {
  const path = '/sys/devices/system/cpu/possible'
  try {
    return readFileSync(path, 'latin1')
  } catch (error) {
    throw new DatapathError('E_NO_BPF', `${path} cannot be read`, 'Mount /sys, read-only will do.', error)
  }
}

/** Number of buckets in the map `known`, a power of 2. @param memoryBytes of the host */
export function knownBucketsOf(flowTableEntries: number, memoryBytes: number): number {
  const affordable = (memoryBytes * PLACES_MEMORY_SHARE) / (PLACES * KNOWN.bytes)
  return 2 ** Math.round(Math.log2(Math.min(flowTableEntries / ENTRIES_PER_BUCKET, affordable)))
}

/** Number of processors: `0-3,8-11` → 12, since numbers go up to the last one that can run. */
export function processorsOf(possible: string): number {
  return Math.max(...possible.trim().split(/[-,]/).map(Number)) + 1
}

// ── in the driver ────────────────────────────────────────────────────────────────────────────────────────────────────

/**
 * Hook where packets meet the programs. `xdp` is in the driver, ahead of everything else of the kernel: `dpr_xdp` forwards what
 * leaves this host and passes the rest, which `dpr_tc` sees a moment later. So `dpr_xdp` only saves time, and an interface may do
 * without.
 *
 * Never the generic mode, which costs more than the hook of traffic control. `auto` takes drivers of network cards that are known
 * to send back (XDP_TX) what they receive; virtual ones do so only if their other end takes part. A program of somebody else
 * stays where it is. A program's name says whether it is ours, but only to processes with CAP_SYS_ADMIN; so the journal has the
 * numbers of ours as well.
 */
export type XdpHook = 'auto' | 'tc' | 'xdp'

const OWN: ProgramName = 'dpr_xdp'
const NO_PROGRAM = -1
const CARDS: ReadonlySet<string> = new Set([
  'bnxt_en',
  'i40e',
  'ice',
  'igb',
  'igc',
  'ixgbe',
  'mlx4_en',
  'mlx5_core',
  'nfp',
  'qede',
  'sfc',
])

/** Whether the hook is to be tried on an interface. */
export function wantsXdp(hook: XdpHook, name: string): boolean {
  return hook === 'xdp' || (hook === 'auto' && CARDS.has(driverOf(name)) && !hasUpper(name))
}

/**
 * Whether an interface has others on top, as for a VLAN. A card may take a VLAN's tag off before the program sees the frame,
 * which would then be anybody's.
 */
function hasUpper(name: string): boolean {
  try {
    return readdirSync(`/sys/class/net/${name}`).some((file) => file.startsWith('upper_'))
  } catch {
    return false
  }
}

/**
 * Puts the program into an interface's driver, or in the place of an earlier one of ours.
 * @param ours numbers of our programs
 * @returns the reason if it is not there
 */
export function putXdp(
  { ifindex }: InterfaceIdentity,
  programFd: number,
  ours: ReadonlySet<number>,
): string | undefined {
  const there = xdpProgram(ifindex)
  if (there !== 0 && !ours.has(there)) {
    const name = programName(there)
    if (name === undefined)
      return `it has an XDP program, number ${there}, and whose it is only CAP_SYS_ADMIN could tell`
    if (name !== OWN) return `it has the XDP program ${name} of somebody else`
  }
  const errno = attachXdp(ifindex, programFd)
  return errno === 0 ? undefined : `its driver takes no XDP program: ${getSystemErrorMessage(-errno)}`
}

/** Takes our program out of an interface's driver, if an earlier daemon has put one there. */
export function removeXdp({ ifindex }: InterfaceIdentity, ours: ReadonlySet<number>): void {
  const there = xdpProgram(ifindex)
  if (there !== 0 && (ours.has(there) || programName(there) === OWN)) attachXdp(ifindex, NO_PROGRAM)
}

/** Driver of an interface; empty for one without hardware. */
function driverOf(name: string): string {
  try {
    return basename(readlinkSync(`/sys/class/net/${name}/device/driver`))
  } catch {
    return ''
  }
}
