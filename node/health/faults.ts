/**
 * Faults of this node: services that refuse connections, at one address or at all of them (listener-states.ts). Peers
 * redirect no new connections of the service here, this node redirects those that arrive, and `dpr status` warns. Failed
 * health checks (health-checks.ts) count in the same way.
 *
 * A fault takes a node out of service, so it must rest on an observation. Predictions belong in `dpr doctor`.
 */
import { isIpv6Text } from '../../datapath/packet/ip-text.ts'
import { UNSERVED_MAX } from '../../gossip/members/unserved-fields.ts'
import type { UnservedRecord } from '../../gossip/types.ts'
import { someOf } from '../warnings.ts'
import type { CheckStatus } from './health-checks.ts'
import { serviceName, worstOf, type Health, type OwnService } from './service-groups.ts'

export interface Fault {
  /** Name of the service: `tcp/80`; one that is not configured is ignored. */
  service: string
  /** Published address; absent: all of them. */
  address?: string
  /** Reason, as a clause after "because": `nobody listens there`. */
  why: string
  /** Advice for the operator, in whole sentences. */
  remedy: string
}

/** State of this host's services, as peers are told. */
export interface Serving {
  /** Health by service, to clients of IPv4; a service that is absent is neither checked nor has it a fault. */
  health: ReadonlyMap<string, Health>
  /** Health by service, to clients of IPv6. */
  ipv6Health: ReadonlyMap<string, Health>
  /** Services that are refused at some addresses and not at others. */
  unserved: readonly UnservedRecord[]
}

/**
 * Puts checks and faults together: a service is as well as it is at its worst address.
 * @param accepted published addresses that this host accepts
 */
export function servingOf(
  services: readonly OwnService[],
  accepted: readonly string[],
  checks: readonly Pick<CheckStatus, 'service' | 'address' | 'health'>[],
  faults: readonly Fault[],
): Serving {
  const health = new Map<string, Health>()
  const ipv6Health = new Map<string, Health>()
  const unserved: UnservedRecord[] = []
  const ipv4 = accepted.filter((address) => !isIpv6Text(address))
  const ipv6 = accepted.filter(isIpv6Text)
  for (const { protocol, port } of services) {
    const service = serviceName({ protocol, port })
    const found = checks.filter((check) => check.service === service)
    const wrong = faults.filter((fault) => fault.service === service)
    if (found.length === 0 && wrong.length === 0) continue
    const to4 = familyOf(ipv4, found, wrong)
    health.set(service, to4.worst)
    const to6 = ipv6.length === 0 ? undefined : familyOf(ipv6, found, wrong)
    if (to6 !== undefined) ipv6Health.set(service, to6.worst)
    const addresses = [...to4.refused, ...(to6?.refused ?? [])]
    if (addresses.length === 0) continue
    unserved.push({ protocol, port, health: to4.elsewhere, ...(to6 && { ipv6: to6.elsewhere }), addresses })
  }
  return { health, ipv6Health, unserved: unserved.slice(0, UNSERVED_MAX) }
}

/** State of a service to the clients of one family. */
interface Family {
  /** Health at the worst address. */
  worst: Health
  /** Addresses where the service is refused, if that is not everywhere; and its health at the other ones. */
  refused: string[]
  elsewhere: Health
}

function familyOf(
  accepted: readonly string[],
  checks: readonly Pick<CheckStatus, 'address' | 'health'>[],
  faults: readonly Fault[],
): Family {
  const own = new Set(accepted)
  const found = checks.filter(({ address }) => own.has(address))
  const places = new Set(faults.map(({ address }) => address))
  for (const check of found) if (check.health === 'refused') places.add(check.address)
  const refused = accepted.filter((address) => places.has(address))
  const others = found.filter(({ address }) => !places.has(address)).map(({ health }) => health)
  // A few of a thousand addresses are checked: they speak for all.
  const isDead = places.has(undefined) || (found.length > 0 && found.every(({ health }) => health === 'refused'))
  if (isDead || (refused.length > 0 && refused.length === accepted.length)) {
    return { worst: 'refused', refused: [], elsewhere: 'refused' }
  }
  const elsewhere = worstOf(others)
  return { worst: refused.length > 0 ? 'refused' : elsewhere, refused, elsewhere }
}

/** Largest number of addresses that are named in one sentence. */
const NAMED_MAX = 3

/** Warnings for `dpr status`: a sentence for each service and reason, and what to do. */
export function faultWarnings(faults: readonly Fault[]): string[] {
  return together(faults).map(
    ({ service, at, why, remedy }) => `${service}${at} gets no new clients here, because ${why}. ${remedy}`,
  )
}

/** Whether clients of a service are served at an address; without one, where nothing else is said about single ones. */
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

/** Faults that are new in a report, and those of the report before it that are over. */
export function faultChanges(before: readonly Fault[], now: readonly Fault[]): FaultChanges<Fault> {
  const isIn = (some: readonly Fault[], keyOf: (fault: Fault) => string) => {
    const keys = new Set(some.map(keyOf))
    return (fault: Fault) => keys.has(keyOf(fault))
  }
  const [wasKnown, isFaulty] = [isIn(before, reasonKey), isIn(now, placeKey)]
  return { begun: now.filter((fault) => !wasKnown(fault)), ended: before.filter((fault) => !isFaulty(fault)) }
}

export function changeWords({ begun, ended }: FaultChanges<Fault>): FaultChanges<string> {
  return {
    begun: together(begun).map(({ service, at, why }) => `${service} is refused${at}: ${why}`),
    ended: together(ended).map(({ service, at }) => `${service} is healthy${at}`),
  }
}

function placeKey({ service, address }: Fault): string {
  return `${service} ${address ?? ''}`
}

function reasonKey(fault: Fault): string {
  return `${placeKey(fault)} ${fault.why}`
}

/** Faults of one service that have one reason, at all their addresses. */
function together(faults: readonly Fault[]): { service: string; at: string; why: string; remedy: string }[] {
  const groups = new Map<string, [Fault, ...Fault[]]>()
  for (const fault of faults) {
    const key = JSON.stringify([fault.service, fault.why, fault.remedy])
    const group = groups.get(key)
    if (group === undefined) groups.set(key, [fault])
    else group.push(fault)
  }
  return [...groups.values()].map((group) => {
    const [{ service, why, remedy }] = group
    const addresses = group.flatMap(({ address }) => address ?? [])
    const isEverywhere = addresses.length < group.length
    return { service, at: isEverywhere ? '' : ` at ${someOf(addresses, NAMED_MAX)}`, why, remedy }
  })
}
