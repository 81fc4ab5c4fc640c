/**
 * User-space side of transparent delivery, which makes a redirected connection look like a direct one to the backend
 * node's firewall and server (docs/design/delivery.md). This file loads and attaches the eBPF programs, and configures
 * them with the host's addresses and interfaces. It reuses the previous daemon's eBPF maps if they exist.
 */
import { randomBytes } from 'node:crypto'
import { networkInterfaces } from 'node:os'
import { LOOPBACK_IFINDEX } from '../../system/ip/protocols.ts'
import type { HostPlan } from '../host/plan.ts'
import { createLink } from '../kernel/loader/bpf-link.ts'
import { Mapping } from '../kernel/loader/bpf-maps.ts'
import { type KernelObject, loadObject } from '../kernel/loader/libbpf.ts'
import { programId, programName } from '../kernel/loader/program-info.ts'
import { CELL } from '../kernel/state/layout.ts'
import * as libc from '../../system/linux/libc.ts'
import type { InterfaceIdentity } from '../../system/linux/links.ts'
import { defaultInterface } from '../../system/linux/routes.ts'
import { parseMac } from '../../system/ip/bytes.ts'
import { ipNumber, isIpv6Text, parseIpv4, parseIpv6 } from '../../system/ip/ip-text.ts'
import { METER } from '../requests/layout.generated.ts'
import { PushTable } from '../requests/push-table.ts'
import { RequestMeter } from '../requests/request-meter.ts'
import { secondsOf } from './clock.ts'
import { attachedMaps, attachFilter, attachFilters, isAttached } from './filters.ts'
import {
  DELIVERY,
  DELIVERY_LAYOUT,
  FAMILY,
  LINK,
  NAT_WAYS,
  OPEN_SECONDS,
  OVERRIDES_MAX,
  UDP_SECONDS,
} from './layout.generated.ts'
import { CELLS, ServiceSlots } from './service-slots.ts'
import { TranslationTable } from './translation-table.ts'
import { wasAnswered } from './udp-answers.ts'
import { VipLinks } from './vip-links.ts'

const PROGRAMS = [
  'dpr_arrive',
  'dpr_unjudged',
  'dpr_from_tun',
  'dpr_depart',
  'dpr_observe',
  'dpr_inject',
  'dpr_vpn_in',
  'dpr_vpn_out',
  'dpr_vpn_end',
] as const
const BUCKETS_MIN = 1_024
/**
 * Capacity of the `aliases` eBPF map, which records IPv6 node IPs until the next reboot. Once it is full, flows to
 * additional node IPs are not translated and keep their alias address.
 */
const ALIASES_MAX = 16_384
/** Maximum number of fragmented datagrams tracked at a time. */
const DATAGRAMS_MAX = 2_048
/** Capacity of a new `overrides` map, which takes memory only for its entries. An inherited map keeps its own. */
const OVERRIDE_ENTRIES = 16 * OVERRIDES_MAX
/** The eBPF programs assume that the TUN device is gone if `Delivery.tick` is not called for this long. */
const DEVICE_LEASE_MS = 700

/** The attach type BPF_SK_LOOKUP. */
const SK_LOOKUP = 36

/** Each daemon creates its own `meter` and `asymmetric` maps, and inherits the others. */
const MAPS = [
  'delivery',
  'translations',
  'aliases',
  'datagrams',
  'cells',
  'anchors',
  'overrides',
  'meter',
  'asymmetric',
] as const
type MapName = (typeof MAPS)[number]

export interface DeliveryLink extends InterfaceIdentity {
  mac: string
}

export interface DeliveryLinks {
  /** Interfaces that have this node's IPv4 and IPv6 address. */
  own: readonly [DeliveryLink | undefined, DeliveryLink | undefined]
  /** Interface with the default route. */
  uplink: DeliveryLink | undefined
  /** The TUN datapath's device. */
  device: DeliveryLink | undefined
  all: readonly DeliveryLink[]
}

export class Delivery {
  readonly table: TranslationTable
  readonly meter: RequestMeter
  readonly slots: ServiceSlots
  readonly vipLinks: VipLinks
  /** Whether the maps were inherited from the previous daemon. */
  readonly isContinued: boolean
  /** The capacity of the inherited translation table, if it is not the desired one. */
  readonly keptEntries: number | undefined
  readonly overridesMax: number
  /**
   * Whether the next daemon can reopen the maps. If not, translation stays off, because translated connections would
   * not survive a daemon restart.
   */
  readonly isRecoverable: boolean
  readonly #object: KernelObject<(typeof PROGRAMS)[number], MapName>
  readonly #meterMemory: Mapping
  readonly #cells: Mapping
  /** File descriptor of the BPF link for `dpr_observe`; negative if the kernel rejected it. */
  readonly #observer: number
  #links: DeliveryLinks = { own: [undefined, undefined], uplink: undefined, device: undefined, all: [] }
  #plan: HostPlan | undefined
  #own: readonly string[] = []
  #hasEgress = false
  /** False if the default route uses an interface without the programs. */
  #hasUplink = false
  #mayTranslate = false
  #isClosed = false

  /**
   * @param interfaces indices of the interfaces to which the previous daemon's programs may still be attached
   * @param flows desired capacity of the translation table
   * @throws HostError E_NO_BPF, E_NO_LIBBPF
   */
  constructor(interfaces: readonly number[], flows: number) {
    const kept = attachedMaps(interfaces)
    const reused = Object.values(kept ?? {})
    const buckets = kept?.translations.entriesMax ?? bucketsFor(flows)
    this.overridesMax = kept?.overrides.entriesMax ?? OVERRIDE_ENTRIES
    try {
      this.#object = loadObject({
        path: 'delivery.bpf.o',
        programs: PROGRAMS,
        maps: MAPS,
        entries: {
          translations: buckets,
          aliases: ALIASES_MAX,
          datagrams: DATAGRAMS_MAX,
          cells: CELLS,
          overrides: this.overridesMax,
        },
        reused: Object.fromEntries(reused.map(({ name, fd }) => [name, fd])),
      })
    } finally {
      for (const { fd } of reused) libc.close(fd)
    }
    const { maps, programs } = this.#object
    this.table = new TranslationTable(maps.delivery, maps.translations, buckets, maps.anchors)
    this.vipLinks = new VipLinks(maps.asymmetric)
    this.#meterMemory = new Mapping(maps.meter, METER.bytes)
    this.meter = new RequestMeter(this.#meterMemory.words, randomBytes(4).readInt32LE())
    this.isContinued = kept !== undefined
    this.keptEntries = buckets === bucketsFor(flows) ? undefined : buckets * NAT_WAYS
    this.isRecoverable = programName(programId(programs.dpr_depart)) !== undefined
    this.#observer = observeLookups(programs.dpr_observe)
    const { state } = this.table
    this.#cells = new Mapping(maps.cells, CELLS * CELL.bytes)
    this.slots = new ServiceSlots(state, this.#cells)
    this.#mayTranslate = this.translates(false) || this.translates(true)
    state.view.setUint32(DELIVERY.layout, DELIVERY_LAYOUT, true)
    this.table.setClock(libc.boottimeMs())
    if (this.isContinued) return
    state.view.setUint32(DELIVERY.seed, randomBytes(4).readUInt32LE(), true)
    state.view.setUint32(DELIVERY.bucketShift, 32 - Math.log2(buckets), true)
  }

  /** File descriptors of the maps that the eBPF datapath reuses. It has its own `cells` map. */
  get maps(): Readonly<Record<Exclude<MapName, 'cells'>, number>> {
    const { cells: _cells, ...maps } = this.#object.maps
    return maps
  }

  /** File descriptors of the maps that the bypass program reuses. */
  get bypassMaps(): Readonly<Record<'meter' | 'delivery' | 'cells' | 'asymmetric', number>> {
    const { meter, delivery, cells, asymmetric } = this.#object.maps
    return { meter, delivery, cells, asymmetric }
  }

  /** Returns the file descriptor of an eBPF program. */
  program(name: (typeof PROGRAMS)[number]): number {
    return this.#object.programs[name]
  }

  get links(): DeliveryLinks {
    return this.#links
  }

  /** Whether DPR can observe that the first packet of a flow passes the host firewall. */
  get canObserve(): boolean {
    return this.#plan !== undefined && this.#observer >= 0 && !this.#isClosed
  }

  /**
   * Whether the host's replies can be observed on egress. For a server in a container, a reply is the only evidence
   * that the first packet passed the firewall.
   */
  get seesReplies(): boolean {
    return this.#hasEgress
  }

  /** Same as `seesReplies`, but undefined until the filters are attached. */
  get hasEgress(): boolean | undefined {
    return this.#plan && this.#hasEgress
  }

  /** Whether a local UDP server has answered a client, or any, since this time, or its replies cannot be observed. */
  mayHaveAnswered(client: number | undefined, servicePort: number, sinceMs: number): boolean {
    if (this.#isClosed || !this.#hasEgress || !this.#hasUplink) return true
    const { state } = this.table
    return state.view.getUint32(DELIVERY.isActive, true) === 0 || wasAnswered(state, client, servicePort, sinceMs)
  }

  /** Whether new redirected flows of this address family may be translated (DNAT) to this node's IP. */
  translates(isIpv6: boolean): boolean {
    return !this.#isClosed && this.table.state.view.getUint16(familyAt(isIpv6) + FAMILY.translates, true) === 1
  }

  /** Attaches to the TUN datapath's device, which has a clsact qdisc. @throws HostError E_NO_BPF */
  attachDevice(device: DeliveryLink): void {
    attachFilter(device, 'first', this.program('dpr_from_tun'))
    this.#links = { ...this.#links, device }
    this.#writeLink(DELIVERY.device, device)
  }

  /**
   * Suspends transparent delivery if the tc filter has been removed from an interface that had it. Without the filter,
   * a packet injected into that interface would be steered back to the TUN worker. Call `attach` to resume.
   */
  suspendIfDetached({ interfaces }: HostPlan): void {
    const known = new Set(this.#plan?.interfaces.map(({ ifindex }) => ifindex))
    if (interfaces.some((link) => known.has(link.ifindex) && !isAttached(link))) this.suspend()
  }

  /** Creates the table of the load push, which is valid until `close`. Call it once. */
  pushTable(send: PushTable['send']): PushTable {
    return new PushTable(this.#meterMemory.words, randomBytes(8).toString('hex'), send)
  }

  /** Disables transparent delivery: packets enter the network stack unchanged from the datapath. */
  suspend(): void {
    this.table.state.view.setUint32(DELIVERY.isActive, 0, true)
  }

  /**
   * Attaches the programs to the plan's interfaces, which must already have their qdiscs, and enables transparent
   * delivery.
   * @param isAlone false if the eBPF datapath's programs deliver packets themselves wherever they are attached
   * @throws HostError E_NO_BPF
   */
  attach(plan: HostPlan, isAlone = true): void {
    const { dpr_arrive: first, dpr_unjudged: last, dpr_depart: egress } = this.#object.programs
    const { dpr_vpn_in: vpnIn, dpr_vpn_out: vpnOut, dpr_vpn_end: vpnEnd } = this.#object.programs
    const programs = { first, last, egress, vpnIn, vpnOut, vpnEnd }
    let hasEgress = true
    for (const link of plan.interfaces) {
      if (!attachFilters(link, programs, isAlone) && link.isWgIngress !== true) hasEgress = false
    }
    this.#plan = plan
    this.#hasEgress = hasEgress
    this.#writeHost()
    this.table.state.view.setUint32(DELIVERY.isActive, 1, true)
  }

  /**
   * Sets this node's IPs, at most one per address family.
   * @param areServed whether clients connect to the services at these IPs (node-IP mode)
   */
  setOwnAddresses(addresses: readonly string[], areServed = true): void {
    this.#own = addresses
    const { bytes, view } = this.table.state
    view.setUint16(DELIVERY.servesOwn, Number(areServed), true)
    for (const isIpv6 of [false, true]) {
      const address = addresses.find((one) => isIpv6Text(one) === isIpv6)
      const at = familyAt(isIpv6)
      if (address !== undefined && isIpv6) bytes.set(parseIpv6(address)!, at + FAMILY.own)
      else if (address !== undefined) view.setUint32(at + FAMILY.own, parseIpv4(address))
      view.setUint32(at + FAMILY.ownNumber, address === undefined ? 0 : ipNumber(address))
    }
    this.#writeHost()
  }

  /** Starts translating new redirected flows to this node's IP. */
  beginTranslating(): void {
    this.#mayTranslate = this.isRecoverable
    this.#writeHost()
  }

  /**
   * Tells the eBPF programs that the TUN device still exists, and turns off translation table lookups that no flow
   * needs any more. Call it several times a second.
   */
  tick(nowMs: number): void {
    if (this.#isClosed) return
    const { view } = this.table.state
    this.table.setClock(nowMs)
    view.setBigUint64(DELIVERY.deviceUntilNs, BigInt(Math.round(nowMs + DEVICE_LEASE_MS)) * 1_000_000n, true)
    for (const [field, seconds] of [
      [DELIVERY.displacedAt, OPEN_SECONDS],
      [DELIVERY.outboundAt, UDP_SECONDS],
    ] as const) {
      const at = view.getUint32(field, true)
      if (at !== 0 && secondsOf(nowMs) - at > seconds) view.setUint32(field, 0, true)
    }
  }

  /** Notifies the eBPF programs that the TUN device is about to be removed. */
  releaseDevice(): void {
    if (!this.#isClosed) this.table.state.view.setBigUint64(DELIVERY.deviceUntilNs, 0n)
  }

  /** Closes the program and map descriptors. Attached programs keep running. Idempotent. */
  close(): void {
    if (this.#isClosed) return
    this.#isClosed = true
    if (this.#observer >= 0) libc.close(this.#observer)
    this.table.close()
    this.meter.close()
    this.#meterMemory.close()
    this.#cells.close()
    this.#object.close()
  }

  #writeHost(): void {
    if (this.#plan === undefined) return
    const { interfaces, clamps } = this.#plan
    const { view } = this.table.state
    const nics = interfaces.filter(({ isWgIngress }) => isWgIngress !== true)
    const routed = defaultInterface()
    const uplink = nics.find(({ ifindex }) => ifindex === routed) ?? nics[0]
    this.#hasUplink = routed === undefined || uplink?.ifindex === routed
    const listed = networkInterfaces()
    const own = [false, true].map((isIpv6) => {
      const at = familyAt(isIpv6)
      const address = this.#own.find((one) => isIpv6Text(one) === isIpv6)
      const link = nics.find(({ name }) => listed[name]?.some((one) => one.address === address) === true) ?? uplink
      const limits = clamps.filter((clamp) => clamp.isBothWays === true && isIpv6Text(clamp.address) === isIpv6)
      const hasOwn = view.getUint32(at + FAMILY.ownNumber) !== 0
      this.#writeLink(at + FAMILY.link, link)
      view.setUint16(at + FAMILY.mss, limits.length === 0 ? 0 : Math.min(...limits.map(({ mss }) => mss)), true)
      view.setUint16(at + FAMILY.translates, Number(hasOwn && this.#mayTranslate && this.#hasEgress), true)
      return link
    })
    this.#writeLink(DELIVERY.uplink, uplink)
    this.#writeLink(
      DELIVERY.wgIngress,
      interfaces.find(({ isWgIngress }) => isWgIngress === true),
    )
    for (const [i, link] of nics.entries()) this.#writeLink(DELIVERY.links + i * LINK.bytes, link)
    view.setUint32(DELIVERY.loopback + LINK.ifindex, LOOPBACK_IFINDEX, true)
    this.vipLinks.write(this.#plan.vipLinks ?? [], nics)
    view.setUint32(DELIVERY.linkCount, nics.length, true)
    this.#links = { own: [own[0], own[1]], uplink, device: this.#links.device, all: interfaces }
  }

  #writeLink(at: number, link: DeliveryLink | undefined): void {
    const { bytes, view } = this.table.state
    if (link !== undefined) bytes.set(parseMac(link.mac), at + LINK.mac)
    view.setUint32(at + LINK.ifindex, link?.ifindex ?? 0, true)
  }
}

function familyAt(isIpv6: boolean): number {
  return DELIVERY.families + Number(isIpv6) * FAMILY.bytes
}

/** Number of buckets in the translation table, a power of two. */
function bucketsFor(flows: number): number {
  return Math.max(BUCKETS_MIN, 2 ** Math.round(Math.log2(flows / NAT_WAYS)))
}

/**
 * Attaches a program to this network namespace's sk_lookup hook. Returns the BPF link's descriptor; negative on
 * failure.
 */
function observeLookups(programFd: number): number {
  return createLink(programFd, '/proc/thread-self/ns/net', SK_LOOKUP)
}
