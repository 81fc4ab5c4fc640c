/**
 * Loads and attaches the eBPF datapath, either with new maps or with those of the previous daemon. The previous
 * daemon's programs keep forwarding until each is replaced atomically (classifier.ts), so a daemon restart does not
 * interrupt redirected flows.
 */
import { readFileSync, readdirSync, readlinkSync } from 'node:fs'
import { totalmem } from 'node:os'
import { basename } from 'node:path'
import { getSystemErrorMessage } from 'node:util'
import { type AttachedMap, layoutOf, mapsOf, programId, programName } from './loader/program-info.ts'
import { HostError } from '../../system/errors.ts'
import { UNPROVEN_SHARE } from '../rules/flow-table.ts'
import { Mapping } from './loader/bpf-maps.ts'
import {
  arpPosition,
  Classifier,
  type ClassifierLog,
  programPosition,
  removeArpResponder,
} from './loader/classifier.ts'
import { PROGRAMS_NAME } from '../linux/tc.ts'
import * as libc from '../../system/linux/libc.ts'
import type { KernelMaps } from './state/kernel-memory.ts'
import { KernelResponder } from './state/kernel-responder.ts'
import { RESPONDER } from './state/responder-layout.generated.ts'
import { BUCKET, BUCKET_HALF_OPEN_FLOWS, CELL, KNOWN, PER_CPU, LAYOUT, PLACES, SHARED } from './state/layout.ts'
import { type KernelObject, loadObject, attachXdp, xdpProgram } from './loader/libbpf.ts'
import { descriptorsOf, type PredecessorMaps } from './state/predecessor.ts'
import { sinceAtomics } from './loader/bpf-errors.ts'
import { type FilterPosition, filterName, filterProgram, putFilter } from './loader/tc-filter.ts'
import type { InterfaceIdentity } from '../../system/linux/links.ts'

const OBJECT = 'dpr.bpf.o'

/** Program names, one per hook. */
export type ProgramName = (typeof ALWAYS)[number] | 'dpr_xdp'
const ALWAYS = ['dpr_tc', 'dpr_egress', 'dpr_loopback', 'dpr_push', 'dpr_arp'] as const
const MAPS = ['flows', 'known', 'openings', 'lanes', '.bss', 'cells'] as const
type MapName = (typeof MAPS)[number]
/** All loaded maps. A daemon can inherit those of `MAPS` and `responder`, and creates the others. */
type LoadedMap = MapName | 'handshakes' | 'exits' | 'local_routes' | 'responder'
/** Map names as the kernel reports them. libbpf prefixes `.bss` with the object name. */
const KERNEL_NAMES: Readonly<Record<MapName, string>> = {
  flows: 'flows',
  known: 'known',
  openings: 'openings',
  lanes: 'lanes',
  '.bss': 'dpr.bss',
  cells: 'cells',
}

/**
 * Maximum number of half-open flows (2 MB with their handshake records). A larger table would not fit in the CPU cache
 * and would double the cost of a new flow. A SYN flood needs no larger table: within a second, the datapath switches to
 * placing new flows by Maglev hash, which needs no entry.
 */
const HALF_OPEN_FLOWS_MAX = 32_768
/**
 * Number of flow table entries that share one bucket of the `known` map (128 bytes, four slots). When the flow table is
 * full, one flow in ten finds its bucket full and goes to the overflow map `flows`. That map is sized for a quarter of
 * all flows.
 */
const ENTRIES_PER_BUCKET = 2
const OVERFLOW_SHARE = 0.25
/** Fraction of the host's memory that the `known` map may use: 64 MiB on a 4 GiB host. */
const PLACES_MEMORY_SHARE = 1 / 64
/**
 * Size of the `cells` map: 256 Maglev tables and their rings take 8.5 MiB, and the largest service list and client
 * filters 1.4 MiB. A host with less than 1.5 GiB of memory gets a smaller map.
 */
const CELLS_MIB = 11
const CELLS_MEMORY_SHARE = 1 / 128

export interface ProgramsOptions {
  flowTableEntries: number
  /** The hook to attach to. See `wantsXdp`. */
  hook?: XdpHook
  /** How long to keep the previous daemon's peers (see `KernelMaps`). Default: 10 s. */
  awaitsMembersMs?: number
  /**
   * Maps shared with the transparent delivery programs (delivery.bpf.c), by name. If omitted, packets reach the local
   * stack without NAT and on the interface where they arrived.
   */
  deliveryMaps?: Readonly<Record<string, number>> | undefined
  /** Path of the object file. Tests can override it. */
  path?: string | undefined
  log: ClassifierLog
}

export class Programs extends Classifier {
  readonly #options: ProgramsOptions
  #object: KernelObject<ProgramName, LoadedMap> | undefined
  readonly #hooks = new Map<number, 'tc' | 'xdp'>()
  /** Indices of the interfaces that have the ARP responder. */
  readonly #answering = new Set<number>()
  /** True if the flows of the previous daemon were inherited. */
  isContinued = false
  /** True if the inherited flows were migrated to new maps because the old maps have a different size. */
  isRecreated = false

  constructor(options: ProgramsOptions) {
    super(PROGRAMS_NAME, options.log, 'not loaded')
    this.#options = options
  }

  /**
   * Checks that this host can load the programs.
   * @throws HostError as `open` does
   */
  try(): void {
    const entries = { flows: 1, known: 1, openings: 1, lanes: 1 }
    loadObject({ path: OBJECT, programs: ['dpr_tc'], maps: MAPS, entries, since: sinceAtomics() }).close()
  }

  /**
   * Loads the programs.
   * @param interfaces indices of the interfaces that may still have the previous daemon's programs
   * @throws HostError E_NO_LIBBPF, E_NO_BPF
   */
  open(interfaces: readonly number[] = []): { kernel: KernelMaps } {
    const { flowTableEntries, hook = 'tc', awaitsMembersMs = 10_000 } = this.#options
    const handshakes = Math.min(HALF_OPEN_FLOWS_MAX, flowTableEntries * UNPROVEN_SHARE)
    const buckets = 2 ** Math.max(1, Math.round(Math.log2(handshakes / BUCKET_HALF_OPEN_FLOWS)))
    const knownBuckets = knownBucketsOf(flowTableEntries, totalmem())
    const flowsApart = Math.ceil(flowTableEntries * OVERFLOW_SHARE)
    const processors = processorsOf(readPossible())
    const cells = cellsOf(totalmem())
    const entries = { flows: flowsApart, known: knownBuckets, openings: buckets, lanes: processors, '.bss': 1, cells }
    const { kept, predecessor } = mapsBefore(interfaces, entries)
    const reused = { ...kept, ...responderBefore(interfaces) }
    this.isContinued = kept !== undefined || predecessor !== undefined
    this.isRecreated = predecessor !== undefined
    try {
      const { '.bss': _, ...sized } = entries
      const load = (programs: readonly ProgramName[]): KernelObject<ProgramName, LoadedMap> =>
        loadObject({
          path: this.#options.path ?? OBJECT,
          programs,
          maps: [...MAPS, 'handshakes', 'exits', 'local_routes', 'responder'],
          since: sinceAtomics(),
          ...(kept === undefined && { entries: sized }),
          reused: { ...reused, ...this.#options.deliveryMaps },
        })
      const object = hook === 'tc' ? load(ALWAYS) : loadWithXdp(load, this.#options.log)
      this.#object = object
      if (object.programs.dpr_xdp !== undefined) this.drivers.add(programId(object.programs.dpr_xdp))
      this.use(object.programs.dpr_tc)
      const { '.bss': shared, local_routes: _routes, ...mapped } = object.maps
      const maps = { ...mapped, shared, processors, buckets, knownBuckets, cellCount: cells, awaitsMembersMs }
      return { kernel: { ...maps, ...(predecessor && { predecessor }) } }
    } catch (error) {
      for (const fd of predecessor === undefined ? [] : descriptorsOf(predecessor)) libc.close(fd)
      throw error
    } finally {
      for (const fd of Object.values(reused)) libc.close(fd)
    }
  }

  /** Attaches the tc program and the ARP responder, and also the XDP program if it is configured and the driver supports it. */
  override async attach(link: InterfaceIdentity): Promise<void> {
    await super.attach(link)
    if (this.isOn(link.ifindex)) this.#attachArp(link)
    const { hook = 'tc', log } = this.#options
    const program = this.#object?.programs.dpr_xdp
    if (program === undefined || !this.isOn(link.ifindex) || !wantsXdp(hook, link.name)) {
      // A leftover XDP program would keep forwarding with the previous daemon's flows and snapshot.
      removeXdp(link, this.drivers)
      return
    }
    const reason = putXdp(link, program, this.drivers)
    this.#hooks.set(link.ifindex, reason === undefined ? 'xdp' : 'tc')
    if (reason === undefined) return
    log.warn(
      { event: 'hook', interface: link.name, reason },
      'XDP unavailable on this interface; using the tc hook instead',
    )
  }

  override attachIpv6({ name, ifindex }: InterfaceIdentity): void {
    const program = this.#object?.programs.dpr_tc
    if (program === undefined || !this.isOn(ifindex)) return
    const { errno, reason } = putFilter(programPosition(ifindex, true, false), program, PROGRAMS_NAME)
    if (errno === 0) return
    this.#options.log.warn(
      { event: 'hook', interface: name, reason },
      'IPv6 eBPF program not attached; IPv6 packets on this interface pass through user space',
    )
  }

  protected override get handlesStrictRpFilter(): boolean {
    return this.#options.deliveryMaps !== undefined
  }

  override attachEgress(link: InterfaceIdentity): void {
    const harm = 'eBPF egress program not attached; replies to entry nodes pass through user space'
    for (const isIpv6 of [false, true]) this.#put(link, 'dpr_egress', programPosition(link.ifindex, isIpv6, true), harm)
  }

  #attachArp(link: InterfaceIdentity): void {
    const harm = 'eBPF ARP responder not attached; VIPs get no ARP replies on this interface while the daemon stalls'
    this.#put(link, 'dpr_arp', arpPosition(link.ifindex), harm)
    this.#answering.add(link.ifindex)
  }

  #put({ name }: InterfaceIdentity, which: ProgramName, place: FilterPosition, harm: string): void {
    const program = this.#object?.programs[which]
    // Skip replacing the program with itself, which would send a needless netlink notification.
    if (program === undefined || filterProgram(place) === programId(program)) return
    const isForeign = ![undefined, PROGRAMS_NAME].includes(filterName(place))
    const { errno, reason } = isForeign
      ? {
          errno: -1,
          reason: `tc ${place.isEgress ? 'egress' : 'ingress'} priority ${place.priority} is used by another filter`,
        }
      : putFilter(place, program, PROGRAMS_NAME)
    if (errno !== 0) this.#options.log.warn({ event: 'hook', interface: name, reason }, harm)
  }

  override lacksXdp(ifindex: number): boolean {
    return this.#hooks.get(ifindex) === 'xdp' && xdpProgram(ifindex) === 0
  }

  override isComplete(ifindex: number): boolean {
    return !this.lacksXdp(ifindex) && filterName(arpPosition(ifindex)) !== undefined
  }

  override forget(ifindex: number): void {
    super.forget(ifindex)
    this.#hooks.delete(ifindex)
  }

  /** The hook in use: `xdp` if any interface has the XDP program attached. */
  get hook(): 'tc' | 'xdp' {
    return [...this.#hooks.values()].includes('xdp') ? 'xdp' : 'tc'
  }

  /** Returns the file descriptor of a loaded program. */
  fd(name: ProgramName): number | undefined {
    return this.#object?.programs[name]
  }

  /** File descriptor of the map that local-routes.ts writes. */
  get localRoutes(): number | undefined {
    return this.#object?.maps.local_routes
  }

  /**
   * Closes the programs and maps. Attached programs keep running, so detach them first. An idle ARP responder is
   * detached, because the next daemon may be of a release that does not know it. Idempotent.
   */
  close(): void {
    if (this.#object !== undefined && this.#answering.size > 0) {
      const memory = new Mapping(this.#object.maps.responder, RESPONDER.bytes)
      const isAnswering = new KernelResponder(memory.view.buffer).isAnswering(libc.boottimeMs())
      memory.close()
      if (!isAnswering) for (const ifindex of this.#answering) removeArpResponder(ifindex)
    }
    this.use('closed')
    this.#object?.close()
    this.#object = undefined
  }
}

/**
 * Loads the tc programs and the XDP program. The XDP program needs Linux 5.18, so older kernels get only the tc
 * programs.
 */
export function loadWithXdp<Loaded>(load: (programs: readonly ProgramName[]) => Loaded, log: ClassifierLog): Loaded {
  try {
    return load([...ALWAYS, 'dpr_xdp'])
  } catch (error) {
    if (!(error instanceof HostError) || error.code !== 'E_NO_BPF') throw error
    const withoutXdp = load(ALWAYS)
    log.warn(
      { event: 'hook', reason: error.message },
      'cannot load the XDP program; using the tc hook on all interfaces',
    )
    return withoutXdp
  }
}

interface MapsBefore {
  /** Maps with the current layout and size, which are reused. */
  kept?: Record<MapName, number>
  /** Maps that have the current layout and another size. Their flows are migrated to new maps. */
  predecessor?: PredecessorMaps
}

/** Finds the maps of the previous daemon's programs on any of the interfaces. */
function mapsBefore(interfaces: readonly number[], entries: Readonly<Record<MapName, number>>): MapsBefore {
  const sizes: Readonly<Record<MapName, number>> = {
    flows: KNOWN.bytes,
    known: PLACES * KNOWN.bytes,
    openings: BUCKET.bytes,
    lanes: PER_CPU.bytes,
    '.bss': SHARED.bytes,
    cells: CELL.bytes,
  }
  for (const ifindex of interfaces) {
    const place = programPosition(ifindex, false, false)
    const program = filterProgram(place)
    const found = program === undefined ? [] : mapsOf(program)
    const named = MAPS.map((name) => found.find((map) => map.name === KERNEL_NAMES[name]))
    const close = (needed: readonly (AttachedMap | undefined)[]): void => {
      for (const map of found) if (!needed.includes(map)) libc.close(map.fd)
    }
    const [flows, known, halfOpenFlows, , shared] = named
    const layout = shared === undefined ? 0 : layoutOf(shared)
    const fits = MAPS.every((name, i) => named[i]?.entriesMax === entries[name] && named[i]?.valueBytes === sizes[name])
    if (fits && layout === LAYOUT) {
      close(named)
      return { kept: Object.fromEntries(MAPS.map((name, i) => [name, named[i]!.fd])) as Record<MapName, number> }
    }
    if (program === undefined || layout !== LAYOUT || !flows || !known || !halfOpenFlows) {
      close([])
      continue
    }
    close([flows, known, halfOpenFlows, shared])
    const places = interfaces.map((index) => ({ ...place, ifindex: index }))
    const fds = { flows: flows.fd, known: known.fd, openings: halfOpenFlows.fd, shared: shared!.fd }
    const counts = { flows: flows.entriesMax, known: known.entriesMax, openings: halfOpenFlows.entriesMax }
    return { predecessor: { ...fds, sizes: counts, places, program } }
  }
  return {}
}

/** Opens the map of the previous daemon's responder, so that its VIPs are answered until this daemon claims them. */
function responderBefore(interfaces: readonly number[]): { responder?: number } {
  const maps = interfaces.flatMap((ifindex) => filterProgram(arpPosition(ifindex)) ?? []).flatMap(mapsOf)
  const found = maps.find(({ name, valueBytes }) => name === 'responder' && valueBytes === RESPONDER.bytes)
  for (const map of maps) if (map !== found) libc.close(map.fd)
  return found === undefined ? {} : { responder: found.fd }
}

/** Returns the size of the flow table for which the previous daemon has made its maps; 0 without such maps. */
export function inheritedFlowEntries(interfaces: readonly number[]): number {
  const maps = interfaces.flatMap((ifindex) => {
    const place = programPosition(ifindex, false, false)
    const program = filterName(place) === PROGRAMS_NAME ? filterProgram(place) : undefined
    return program === undefined ? [] : mapsOf(program)
  })
  for (const { fd } of maps) libc.close(fd)
  return (maps.find(({ name }) => name === KERNEL_NAMES.flows)?.entriesMax ?? 0) / OVERFLOW_SHARE
}

/**
 * Reads the list of possible CPUs, which includes CPUs that a virtual machine may hot-plug later.
 * @throws HostError E_NO_BPF if /sys is not mounted
 */
function readPossible(): string {
  const path = '/sys/devices/system/cpu/possible'
  try {
    return readFileSync(path, 'latin1')
  } catch (error) {
    throw new HostError('E_NO_BPF', `cannot read ${path}`, 'Mount /sys. A read-only mount is sufficient.', error)
  }
}

/** Returns the bucket count of the `known` map, a power of two. `memoryBytes` is the host's total memory. */
export function knownBucketsOf(flowTableEntries: number, memoryBytes: number): number {
  const affordable = (memoryBytes * PLACES_MEMORY_SHARE) / (PLACES * KNOWN.bytes)
  return 2 ** Math.round(Math.log2(Math.min(flowTableEntries / ENTRIES_PER_BUCKET, affordable)))
}

/** Returns the size of the `cells` map. `memoryBytes` is the host's total memory. */
function cellsOf(memoryBytes: number): number {
  return (Math.ceil(Math.min(CELLS_MIB, (memoryBytes * CELLS_MEMORY_SHARE) / 2 ** 20)) * 2 ** 20) / CELL.bytes
}

/** Returns the highest CPU number plus 1. For example, `0-3,8-11` gives 12. */
export function processorsOf(possible: string): number {
  return Math.max(...possible.trim().split(/[-,]/).map(Number)) + 1
}

// ── XDP ──────────────────────────────────────────────────────────────────────────────────────────────────────────────

/**
 * The hook for the eBPF datapath. `dpr_xdp` forwards redirected packets in the NIC driver and passes all others to
 * `dpr_tc`. XDP is therefore only an optimization, and an interface works without it.
 *
 * Generic XDP is never used, because it is slower than tc. `auto` selects XDP for NIC drivers that are known to support
 * XDP_TX. Virtual NICs support it only if the other end cooperates.
 *
 * A third-party XDP program is never replaced. DPR recognizes its own program by name, but reading the name needs
 * CAP_SYS_ADMIN, so the journal also records the program IDs.
 */
export type XdpHook = 'auto' | 'tc' | 'xdp'

const OWN: ProgramName = 'dpr_xdp'
const NO_PROGRAM = -1
const XDP_DRIVERS: ReadonlySet<string> = new Set([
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

/** True if XDP should be tried on an interface. */
export function wantsXdp(hook: XdpHook, name: string): boolean {
  return hook === 'xdp' || (hook === 'auto' && XDP_DRIVERS.has(driverOf(name)) && !hasUpper(name))
}

/**
 * True if an interface has upper devices, such as VLANs. The NIC may strip the VLAN tag before XDP runs, so the program
 * could not tell which VLAN a frame belongs to.
 */
function hasUpper(name: string): boolean {
  try {
    return readdirSync(`/sys/class/net/${name}`).some((file) => file.startsWith('upper_'))
  } catch {
    return false
  }
}

/**
 * Attaches the XDP program to an interface, replacing an earlier DPR program.
 * @param ours IDs of DPR's XDP programs
 * @returns the reason on failure, otherwise undefined
 */
export function putXdp(
  { ifindex }: InterfaceIdentity,
  programFd: number,
  ours: ReadonlySet<number>,
): string | undefined {
  const there = xdpProgram(ifindex)
  if (there !== 0 && !ours.has(there)) {
    const name = programName(there)
    if (name === undefined) return `XDP program ${there} is already attached, and identifying it requires CAP_SYS_ADMIN`
    if (name !== OWN) return `third-party XDP program ${name} is already attached`
  }
  const errno = attachXdp(ifindex, programFd)
  return errno === 0 ? undefined : `the driver rejected the XDP program: ${getSystemErrorMessage(-errno)}`
}

/** Detaches an XDP program that an earlier daemon left on an interface. */
export function removeXdp({ ifindex }: InterfaceIdentity, ours: ReadonlySet<number>): void {
  const there = xdpProgram(ifindex)
  if (there !== 0 && (ours.has(there) || programName(there) === OWN)) attachXdp(ifindex, NO_PROGRAM)
}

/** Returns an interface's driver name, or an empty string for a virtual interface. */
function driverOf(name: string): string {
  try {
    return basename(readlinkSync(`/sys/class/net/${name}/device/driver`))
  } catch {
    return ''
  }
}
