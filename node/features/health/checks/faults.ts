/**
 * Service faults on this node: a service refuses connections on one address or on all addresses (listener-states.ts).
 * Peers then stop redirecting that service to this node, this node redirects its own new connections, and `dpr status`
 * warns. Failed health checks (health-checks.ts) have the same effect.
 *
 * A fault takes a node out of service, so it must be based on an observation or on the configuration. Problems
 * that are only predicted are reported by `dpr doctor` instead.
 */
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import { UNSERVED_MAX } from '../../../../gossip/members/unserved-fields.ts'
import { hasGate } from '../../../base/config/gates.ts'
import { someOf } from '../../../base/format.ts'
import type { Serving } from '../../../state/services/advertised.ts'
import type { CheckStatus } from './health-checks.ts'
import { serviceName, worstOf, type Health, type OwnService, type Service } from '../../../state/services/service.ts'
import type { Condition } from '../../../base/conditions/condition.ts'

export interface Fault {
  /** Service name, such as `tcp/80`. Faults of services that are not configured are ignored. */
  service: string
  /** The affected service address; absent if all addresses are affected. */
  address?: string
  /** Reason, phrased to follow "because": `nothing is listening on this port`. */
  why: string
  /** Advice for the operator, in complete sentences. */
  remedy: string
  /** Set if the fault may be mistaken, so panic mode applies. Such a fault has no address and raises no condition. */
  health?: 'failing'
}

/** A service whose check is missing counts as refused, not as failing, so that panic mode does not use it either. */
export function missingCheckFaults(services: readonly Pick<Service, 'name' | 'check'>[]): Fault[] {
  const remedy =
    'Replace check: { type: missing } in the configuration with the check of the other nodes, and reload. ' +
    'If dpr config show has check: { use: NAME }, define NAME under checks instead.'
  return services.flatMap(({ name, check }) =>
    check?.type === 'missing' ? [{ service: name, why: 'its health check is missing', remedy }] : [],
  )
}

/**
 * Combines health check results and faults. The health of a service is that of its worst address.
 * @param accepted service addresses that this host accepts
 */
export function servingOf(
  services: readonly (OwnService & Pick<Service, 'vips' | 'mode' | 'failClosed'>)[],
  accepted: readonly string[],
  checks: readonly Pick<CheckStatus, 'service' | 'address' | 'health'>[],
  faults: readonly Fault[],
): Serving {
  const health = new Map<string, Health>()
  const ipv6Health = new Map<string, Health>()
  const unserved: Serving['unserved'][number][] = []
  const everywhere = byFamily(accepted)
  const checksOf = Map.groupBy(checks, ({ service }) => service)
  const faultsOf = Map.groupBy(faults, ({ service }) => service)
  for (const one of services) {
    const { protocol, port, name, vips } = one
    const service = serviceName(one)
    const found = checksOf.get(service) ?? []
    const wrong = faultsOf.get(service) ?? []
    if (found.length === 0 && wrong.length === 0) continue
    const [ipv4, ipv6] =
      vips === undefined ? everywhere : byFamily(vips.filter((vip) => everywhere.some((some) => some.has(vip))))
    const to6 = ipv6.size === 0 ? undefined : familyOf(ipv6, found, wrong)
    // A service with only IPv6 VIPs must not appear healthy for lack of IPv4 results.
    const to4 =
      (vips !== undefined || hasGate(one)) && ipv4.size === 0 && to6
        ? { ...to6, refused: [] }
        : familyOf(ipv4, found, wrong)
    health.set(service, to4.worst)
    if (to6 !== undefined) ipv6Health.set(service, to6.worst)
    const addresses = [...to4.refused, ...(to6?.refused ?? [])]
    if (addresses.length === 0) continue
    unserved.push({
      protocol,
      port,
      ...(name !== undefined && { name }),
      health: to4.elsewhere,
      ...(to6 && { ipv6: to6.elsewhere }),
      addresses,
    })
  }
  return { health, ipv6Health, unserved: unserved.slice(0, UNSERVED_MAX) }
}

function byFamily(addresses: readonly string[]): [ipv4: Set<string>, ipv6: Set<string>] {
  return [new Set(addresses.filter((address) => !isIpv6Text(address))), new Set(addresses.filter(isIpv6Text))]
}

/** Health of a service in one address family. */
interface Family {
  /** Worst health over all addresses. */
  worst: Health
  /**
   * Addresses that refuse connections; empty if all addresses refuse. `elsewhere` is the health on the other addresses.
   */
  refused: string[]
  elsewhere: Health
}

function familyOf(
  accepted: ReadonlySet<string>,
  checks: readonly Pick<CheckStatus, 'address' | 'health'>[],
  faults: readonly Fault[],
): Family {
  const found = checks.filter(({ address }) => accepted.has(address))
  const places = new Set(faults.filter(isRefusal).map(({ address }) => address))
  for (const check of found) if (check.health === 'refused') places.add(check.address)
  const refused = [...places].filter((address): address is string => address !== undefined && accepted.has(address))
  const others = found.filter(({ address }) => !places.has(address)).map(({ health }) => health)
  // Health checks cover only a sample of the addresses. If all checked addresses refuse connections, assume that the
  // others do too.
  const isDead = places.has(undefined) || (found.length > 0 && found.every(({ health }) => health === 'refused'))
  if (isDead || (refused.length > 0 && refused.length === accepted.size)) {
    return { worst: 'refused', refused: [], elsewhere: 'refused' }
  }
  const elsewhere = worstOf([...others, ...faults.flatMap(({ health }) => health ?? [])])
  return { worst: refused.length > 0 ? 'refused' : elsewhere, refused, elsewhere }
}

function isRefusal({ health }: Fault): boolean {
  return health === undefined
}

/** Maximum number of addresses listed in one message. */
const NAMED_MAX = 3
/** Maximum number of warnings. A last warning counts the rest. */
const WARNINGS_MAX = 64

/** DPR follows the check, so an old primary that starts in its former role would get connections. */
const AS_STANDBY = ' If another server has become the primary, start this one only as a standby.'

/**
 * Returns the conditions for `dpr status`: one per service and reason, with a remedy.
 * @param singlePrimary names of the single-primary services
 */
export function faultConditions(faults: readonly Fault[], singlePrimary: readonly string[] = []): Condition[] {
  const warnings = together(faults.filter(isRefusal)).map(({ service, at, why, remedy }): Condition => ({
    code: 'server-refusing',
    key: service,
    related: { service: [service] },
    reason: why,
    text:
      `${service}${at} gets no new connections on this node because ${why}. ${remedy}` +
      (singlePrimary.includes(service) ? AS_STANDBY : ''),
  }))
  if (warnings.length <= WARNINGS_MAX) return warnings
  const rest = `${warnings.length - WARNINGS_MAX} more warnings about services are not shown. Run dpr doctor on this node.`
  return [...warnings.slice(0, WARNINGS_MAX), { code: 'servers-omitted', text: rest }]
}

/**
 * Whether a service is healthy on an address. Without an address, returns its health on the addresses that have no
 * fault of their own.
 */
export function isServed({ health, ipv6Health, unserved }: Serving, service: string, address?: string): boolean {
  const isIpv6 = address !== undefined && isIpv6Text(address)
  const single = unserved.find((one) => serviceName(one) === service)
  if (single === undefined) return ((isIpv6 ? ipv6Health : health).get(service) ?? 'healthy') === 'healthy'
  if (address !== undefined && single.addresses.includes(address)) return false
  return (isIpv6 ? single.ipv6 : single.health) === 'healthy'
}

export interface FaultChanges<What> {
  begun: What[]
  ended: What[]
}

/** Compares two fault lists and returns the faults that began and those that ended. */
export function faultChanges(before: readonly Fault[], now: readonly Fault[]): FaultChanges<Fault> {
  const isIn = (some: readonly Fault[], keyOf: (fault: Fault) => string) => {
    const keys = new Set(some.map(keyOf))
    return (fault: Fault) => keys.has(keyOf(fault))
  }
  const [wasKnown, isFaulty] = [isIn(before, reasonKey), isIn(now, placeKey)]
  return { begun: now.filter((fault) => !wasKnown(fault)), ended: before.filter((fault) => !isFaulty(fault)) }
}

export function changeTexts({ begun, ended }: FaultChanges<Fault>): FaultChanges<string> {
  return {
    begun: together(begun).map(({ service, at, why, health = 'refused' }) => `${service} is ${health}${at}: ${why}`),
    ended: together(ended).map(({ service, at }) => `${service} is healthy${at}`),
  }
}

function placeKey({ service, address }: Fault): string {
  return `${service} ${address ?? ''}`
}

function reasonKey(fault: Fault): string {
  return `${placeKey(fault)} ${fault.why}`
}

/** Groups faults by service and reason, and merges their addresses. */
function together(faults: readonly Fault[]): (Fault & { at: string })[] {
  const groups = new Map<string, [Fault, ...Fault[]]>()
  for (const fault of faults) {
    const key = JSON.stringify([fault.service, fault.why, fault.remedy])
    const group = groups.get(key)
    if (group === undefined) groups.set(key, [fault])
    else group.push(fault)
  }
  return [...groups.values()].map((group) => {
    const addresses = group.flatMap(({ address }) => address ?? [])
    const isEverywhere = addresses.length < group.length
    return { ...group[0], at: isEverywhere ? '' : ` at ${someOf(addresses, NAMED_MAX)}` }
  })
}
