/**
 * The tc filters for transparent delivery (../kernel/programs/delivery.bpf.c): their priorities, and how a restarted
 * daemon reopens their eBPF maps.
 */
import { type AttachedMap, layoutOf, mapsOf, programId } from '../kernel/loader/program-info.ts'
import {
  type FilterPosition,
  filterName,
  filterProgram,
  putOwnFilter,
  removeFilter,
} from '../kernel/loader/tc-filter.ts'
import { programPosition } from '../kernel/loader/classifier.ts'
import { close } from '../../system/linux/libc.ts'
import { hasEgressHook, type InterfaceIdentity } from '../../system/linux/links.ts'
import { PROGRAMS_NAME } from '../linux/tc.ts'
import { DELIVERY, DELIVERY_LAYOUT } from './layout.generated.ts'

const NAME = 'dpr-delivery'
/**
 * The tc priorities of each filter, in the order of removal. `first` runs before the datapath and `last` after it. The
 * filters of a VPN interface enclose all others.
 */
const PLACES = {
  first: { ipv4: 48_098, ipv6: 48_097 },
  last: { ipv4: 48_121, ipv6: 48_122 },
  egress: { ipv4: 48_098, ipv6: 48_097, isEgress: true },
  vpnIn: { ipv4: 48_094, ipv6: 48_093 },
  vpnOut: { ipv4: 48_094, ipv6: 48_093, isEgress: true },
  vpnEnd: { ipv4: 48_123, ipv6: 48_124, isEgress: true },
} as const

export type Hook = keyof typeof PLACES
const HOOKS = Object.keys(PLACES) as Hook[]
const VPN_HOOKS: readonly Hook[] = ['vpnIn', 'vpnOut', 'vpnEnd']

const MAPS = ['delivery', 'translations', 'aliases', 'datagrams', 'cells', 'anchors', 'overrides'] as const
type DeliveryMaps = Record<(typeof MAPS)[number], AttachedMap>

function placesOf(ifindex: number, hook: Hook): [ipv4: FilterPosition, ipv6: FilterPosition] {
  const { ipv4, ipv6, ...direction } = PLACES[hook]
  const place = { ifindex, ...direction }
  return [
    { ...place, priority: ipv4 },
    { ...place, priority: ipv6, isIpv6: true },
  ]
}

/** Whether the eBPF datapath, which contains the `first` and `egress` programs, runs where such a filter would. */
function hasDatapathAt({ ifindex, isIpv6, isEgress }: FilterPosition): boolean {
  return filterName(programPosition(ifindex, isIpv6 === true, isEgress === true)) === PROGRAMS_NAME
}

/**
 * Attaches the filters of a steered interface.
 * @param isAlone false if the eBPF datapath on the interface is this daemon's. The filters that it replaces are removed.
 * @returns whether the interface has an egress hook
 * @throws HostError as `attachFilter` does
 */
export function attachFilters(
  link: InterfaceIdentity & { isWgIngress?: true; isVpn?: true },
  programs: Readonly<Record<Hook, number>>,
  isAlone: boolean,
): boolean {
  const hasEgress = link.isWgIngress !== true && hasEgressHook(link)
  attachFilter(link, 'first', programs.first, isAlone)
  attachFilter(link, 'last', programs.last)
  if (hasEgress) attachFilter(link, 'egress', programs.egress, isAlone)
  if (!link.isVpn) removeDeliveryFilters(link, VPN_HOOKS)
  // No packet may get a header before the filter that removes it is attached.
  else
    for (const hook of hasEgress ? VPN_HOOKS.toReversed() : (['vpnIn'] as const))
      attachFilter(link, hook, programs[hook])
  return hasEgress
}

/**
 * Attaches a program for IPv4 and IPv6 to an interface that has a clsact qdisc. The previous daemon's program is
 * replaced atomically.
 * @throws HostError E_NO_BPF, also if another filter uses the priority
 */
export function attachFilter(
  { name, ifindex }: InterfaceIdentity,
  hook: Hook,
  programFd: number,
  isAlone = true,
): void {
  for (const place of placesOf(ifindex, hook)) {
    if (!isAlone && hasDatapathAt(place)) {
      if (filterName(place) === NAME) removeFilter(place)
      continue
    }
    // Replacing a program with itself would emit a netlink event, which would trigger another check of the host.
    if (filterProgram(place) === programId(programFd)) continue
    putOwnFilter(name, place, programFd, NAME, 'the delivery filter')
  }
}

export function hasFilter({ ifindex }: Pick<InterfaceIdentity, 'ifindex'>, hook: Hook): boolean {
  return placesOf(ifindex, hook).every((place) => filterName(place) === NAME)
}

/** Whether a packet that is delivered on this interface gets past the steering filters. */
export function isAttached({ ifindex }: Pick<InterfaceIdentity, 'ifindex'>): boolean {
  return placesOf(ifindex, 'first').every((place) => filterName(place) === NAME || hasDatapathAt(place))
}

/** Removes the delivery filters from an interface, whichever daemon attached them. */
export function removeDeliveryFilters(
  { ifindex }: Pick<InterfaceIdentity, 'ifindex'>,
  hooks: readonly Hook[] = HOOKS,
): void {
  for (const place of hooks.flatMap((hook) => placesOf(ifindex, hook))) {
    if (filterName(place) === NAME) removeFilter(place)
  }
}

/** Returns the ID of the delivery program that every steered interface has, whichever daemon attached it. */
export function deliveryProgram(ifindex: number): number | undefined {
  const [place] = placesOf(ifindex, 'last')
  return filterName(place) === NAME ? filterProgram(place) : undefined
}

/**
 * Opens the maps of the delivery programs that are attached to one of the interfaces. The caller closes the
 * descriptors.
 * @returns undefined if no programs of this layout are attached, or if CAP_SYS_ADMIN is missing
 */
export function attachedMaps(interfaces: readonly number[]): DeliveryMaps | undefined {
  for (const ifindex of interfaces) {
    const program = deliveryProgram(ifindex)
    const found = program === undefined ? [] : mapsOf(program)
    const named = MAPS.flatMap((name) => found.find((map) => map.name === name) ?? [])
    const maps = Object.fromEntries(named.map((map) => [map.name, map])) as DeliveryMaps
    const fits =
      named.length === MAPS.length &&
      maps.delivery.valueBytes === DELIVERY.bytes &&
      layoutOf(maps.delivery) === DELIVERY_LAYOUT
    for (const map of found) if (!fits || !named.includes(map)) close(map.fd)
    if (fits) return maps
  }
  return undefined
}
