/**
 * Attaches an eBPF classifier to the host's interfaces, before the steering filters. The classifier is either the
 * bypass (bypass.ts) or the eBPF datapath (programs.ts). Packets that it punts reach the worker through the steering
 * filters.
 */
import { type FilterPosition, filterName, putFilter, removeFilter } from './tc-filter.ts'
import { readSysctl } from '../../../system/linux/sysctl.ts'
import { BYPASS_PREFERENCE, IPV6_PROGRAM_PREFERENCE, PROGRAMS_NAME } from '../../linux/tc.ts'
import type { InterfaceIdentity } from '../../../system/linux/links.ts'

const RP_FILTER_STRICT = 1

export interface ClassifierStatus {
  /** True if the program is attached to every steered interface. */
  active: boolean
  /** Why the classifier is inactive. */
  reason?: string
}

export interface ClassifierLog {
  warn(fields: object, message: string): void
}

/** Returns the position of an eBPF datapath program. */
export function programPosition(ifindex: number, isIpv6: boolean, isEgress: boolean): FilterPosition {
  return {
    ifindex,
    priority: isIpv6 ? IPV6_PROGRAM_PREFERENCE : BYPASS_PREFERENCE,
    ...(isIpv6 && { isIpv6 }),
    ...(isEgress && { isEgress }),
  }
}

/** Returns the position of the ARP responder. It follows the filters that service traffic passes. */
export function arpPosition(ifindex: number): FilterPosition {
  return { ifindex, priority: 48_113, isArp: true }
}

/** Detaches the ARP responder from an interface, even that of an earlier daemon. */
export function removeArpResponder(ifindex: number): void {
  if (filterName(arpPosition(ifindex)) === PROGRAMS_NAME) removeFilter(arpPosition(ifindex))
}

/**
 * Detaches the eBPF datapath's egress programs from an interface, even those of an earlier daemon. Third-party filters
 * are not touched.
 */
export function removeEgress({ ifindex }: Pick<InterfaceIdentity, 'ifindex'>): void {
  for (const isIpv6 of [false, true]) {
    const place = programPosition(ifindex, isIpv6, true)
    if (filterName(place) === PROGRAMS_NAME) removeFilter(place)
  }
}

export class Classifier {
  /** The name that identifies the program among the tc filters. */
  readonly name: string
  /** Kernel IDs of DPR's XDP programs: this daemon's and those recorded in the journal. */
  readonly drivers = new Set<number>()
  readonly #log: ClassifierLog
  readonly #on = new Set<number>()
  readonly #leftOut = new Map<number, string>()
  #program: number | undefined
  #inactiveReason: string

  /** @param inactiveReason the status reason to report until a program is loaded */
  constructor(name: string, log: ClassifierLog, inactiveReason: string) {
    this.name = name
    this.#log = log
    this.#inactiveReason = inactiveReason
  }

  /** Sets the file descriptor of the program to attach, or the reason why no program is available. */
  use(program: number | string): void {
    this.#program = typeof program === 'number' ? program : undefined
    if (typeof program === 'string') this.#inactiveReason = program
  }

  /**
   * Attaches the program. The interface must have a clsact qdisc, and the tc priority must be free or hold a DPR
   * filter.
   */
  async attach({ name, ifindex }: InterfaceIdentity): Promise<void> {
    if (this.#program === undefined) return
    const obstacle = this.handlesStrictRpFilter ? undefined : await strictFilter(name)
    const reason = obstacle ?? this.#attachErrorOf(ifindex, this.#program)
    if (reason !== undefined) return this.leaveOut({ name, ifindex }, reason)
    this.#on.add(ifindex)
    this.#leftOut.delete(ifindex)
  }

  /**
   * Attaches the program for IPv6 too, if it supports IPv6, to an interface that already has the classifier. Call this
   * method if there are IPv6 VIPs.
   */
  attachIpv6(_link: InterfaceIdentity): void {
    // The bypass punts all IPv6 packets to user space.
  }

  /**
   * Attaches the egress program, if there is one, to an interface that has an egress hook and already has the classifier.
   * An earlier daemon's program is replaced.
   */
  attachEgress(_link: InterfaceIdentity): void {
    // In the TUN datapath, the delivery programs and the worker handle the replies.
  }

  /** Whether the program keeps the clients that strict rp_filter would drop away from the interface. */
  protected get handlesStrictRpFilter(): boolean {
    return false
  }

  /** Skips an interface, and records and logs the reason. */
  leaveOut({ name, ifindex }: InterfaceIdentity, reason: string): void {
    if (this.#program === undefined) return
    const why = `${name}: ${reason}`
    if (this.#leftOut.get(ifindex) !== why) {
      this.#log.warn(
        { event: 'bypass', interface: name, reason },
        'eBPF program not attached; packets on this interface pass through user space',
      )
    }
    this.#leftOut.set(ifindex, why)
  }

  isOn(ifindex: number): boolean {
    return this.#on.has(ifindex)
  }

  /** Whether another program has detached the XDP program that `attach` added. */
  lacksXdp(_ifindex: number): boolean {
    return false
  }

  /** Whether an interface still has the programs that `attach` adds besides the classifier. */
  isComplete(_ifindex: number): boolean {
    return true
  }

  /** Clears the state of an interface that is no longer steered. The program must already be detached. */
  forget(ifindex: number): void {
    this.#on.delete(ifindex)
    this.#leftOut.delete(ifindex)
  }

  #attachErrorOf(ifindex: number, programFd: number): string | undefined {
    const { errno, reason } = putFilter({ ifindex, priority: BYPASS_PREFERENCE }, programFd, this.name)
    return errno === 0 ? undefined : `cannot attach the eBPF program: ${reason}`
  }

  status(): ClassifierStatus {
    if (this.#program === undefined) return { active: false, reason: this.#inactiveReason }
    if (this.#leftOut.size > 0) return { active: false, reason: [...this.#leftOut.values()].join('; ') }
    return this.#on.size > 0 ? { active: true } : { active: false, reason: 'no interface has steering filters' }
  }
}

/**
 * Returns an explanation if the interface has strict rp_filter. With asymmetric routing, that check drops packets that a
 * classifier delivers on the interface, but not those that the worker delivers on its own device. As in the kernel, the
 * effective setting is the larger of the `all` value and the per-interface value.
 */
async function strictFilter(name: string): Promise<string | undefined> {
  const values = await Promise.all(
    ['all', name].map((scope) => readSysctl(`net/ipv4/conf/${scope}/rp_filter`).catch(() => undefined)),
  )
  if (Math.max(...values.map((value) => value ?? 0)) !== RP_FILTER_STRICT) return undefined
  return `rp_filter is ${RP_FILTER_STRICT} (strict); set it to 2 or 0 so that packets can bypass user space`
}
