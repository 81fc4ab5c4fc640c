/** What the pool allocator and the node-IP allocator have in common: their result, its order and its limits. Pure. */
import { SERVICES_MAX } from '../../base/config/service-keys.ts'
import { FRONTENDS_MAX } from '../../base/config/service-rules.ts'
import { someOf } from '../../base/format.ts'
import { oldestFirst, type Assignment, type KubeService } from './objects.ts'
import type { Steps } from './time-slices.ts'

export type EventReason =
  | 'AddressAssigned'
  | 'AddressInUse'
  | 'AddressKept'
  | 'AddressNotAnnounced'
  | 'AddressNotInPool'
  | 'AddressNotOnLink'
  | 'ExcludedNodes'
  | 'InvalidAnnotation'
  | 'LimitExceeded'
  | 'NoEligibleNodes'
  | 'PoolExhausted'
  | 'PortConflict'
  | 'UnsupportedProtocol'
  | 'UnsupportedProxyMode'
  | 'UnusableAddress'

/** The content of an Event. */
export interface Notice {
  reason: EventReason
  message: string
}

/** The status that a Service should have. */
export interface Decision extends Assignment {
  service: KubeService
  /** The same as `ports`, for lookups. */
  portSet: ReadonlySet<string>
  /** Number of protocols among the ports. Each takes one entry of the service table. */
  protocols: number
  problems: Notice[]
}

const TABLE_FULL: Notice = {
  reason: 'LimitExceeded',
  message:
    `DPR supports at most ${SERVICES_MAX} Services (one with TCP and UDP counts twice) and ${FRONTENDS_MAX} ` +
    'combinations of an address and a port',
}

/**
 * Returns a decision without addresses for each Service, in order of precedence. Services whose ports are all in service
 * come first, so that neither a new nor an edited Service displaces them.
 */
export function* openDecisions(services: readonly KubeService[]): Steps<Decision[]> {
  const byRank: Decision[][] = [[], [], []]
  for (const service of oldestFirst(services)) {
    const { rank, problems, ...ports } = examine(service)
    byRank[rank]!.push({ service, addresses: [], ...ports, problems: [...problems] })
    yield
  }
  return byRank.flat()
}

type Examined = Omit<Decision, 'service' | 'addresses'> & { rank: number }

/** A Service's ports are examined once, however often the statuses are planned. */
const examined = new WeakMap<KubeService, Examined>()

export function portSetOf(service: KubeService): ReadonlySet<string> {
  return examine(service).portSet
}

function examine(service: KubeService): Examined {
  const known = examined.get(service)
  if (known !== undefined) return known
  if (service.ports.length > FRONTENDS_MAX)
    return { ports: [], portSet: new Set(), protocols: 0, problems: [TABLE_FULL], rank: 2 }
  const isSupported = (id: string): boolean => id.startsWith('tcp') || id.startsWith('udp')
  const ids = service.ports.map(({ id }) => id)
  const [ports, unsupported] = [ids.filter(isSupported), ids.filter((id) => !isSupported(id))]
  const message = `${someOf(unsupported)} is not load balanced: DPR supports only TCP and UDP`
  const portSet = new Set(ports)
  const result: Examined = {
    ports,
    portSet,
    protocols: ['tcp', 'udp'].filter((protocol) => ports.some((id) => id.startsWith(protocol))).length,
    problems: unsupported.length > 0 ? [{ reason: 'UnsupportedProtocol', message }] : [],
    rank: service.assigned.addresses.length === 0 ? 2 : Number(!portSet.isSubsetOf(new Set(service.assigned.ports))),
  }
  examined.set(service, result)
  return result
}

/** The space in the service table. An allocator checks it before it does any work for a Service. */
export class Capacity {
  readonly #vips = new Map<Decision, number>()
  #services = 0
  #frontends = 0

  /** Whether the Service can have this many VIPs in total. If not, the decision gets the problem. */
  fits(decision: Decision, vips: number): boolean {
    const { services, frontends } = this.#with(decision, vips)
    if (services <= SERVICES_MAX && frontends <= FRONTENDS_MAX) return true
    decision.problems.push(TABLE_FULL)
    return false
  }

  /** Records the total number of VIPs for which the Service needs entries. */
  count(decision: Decision, vips = decision.addresses.length): void {
    ;({ services: this.#services, frontends: this.#frontends } = this.#with(decision, vips))
    this.#vips.set(decision, vips)
  }

  #with(decision: Decision, vips: number): { services: number; frontends: number } {
    const before = this.#vips.get(decision) ?? 0
    return {
      services: this.#services + decision.protocols * (Math.sign(vips) - Math.sign(before)),
      frontends: this.#frontends + decision.ports.length * (vips - before),
    }
  }
}
