/**
 * Allocates floating VIPs from the pools. The statuses of the Services are the only record of allocations. Pure.
 *
 *     keep the assigned addresses ─▶ grant requested addresses ─▶ fill up from shared addresses, then from the pools
 *
 * A request that cannot be granted leaves the Service with the addresses that it has.
 */
import { parseIp } from '../../base/config/ip.ts'
import { NODE_VIPS_MAX } from '../../base/config/keys.ts'
import { someOf } from '../../base/format.ts'
import { Capacity, openDecisions, type Decision, type Notice } from './decision.ts'
import { ADDRESS_COUNT_MAX, ANNOTATIONS, familyOf, SHARED_ON_REQUEST, type KubeService } from './objects.ts'
import { admits, nonUnicastKind, rangesOfFamily, type Pool, type Pools } from './pools.ts'
import type { Steps } from './time-slices.ts'

export interface PoolInputs {
  pools: Pools
  /** Addresses that are in use outside DPR, each with a description of its user. */
  reserved: ReadonlyMap<string, string>
  /** The broadcast addresses of the nodes' subnets. */
  broadcasts: ReadonlySet<string>
  /** Whether this daemon has seen the Service's request for addresses change. */
  isEdited: (service: KubeService) => boolean
}

export function* allocateFromPool(services: readonly KubeService[], inputs: PoolInputs): Steps<Decision[]> {
  const decisions = yield* openDecisions(services)
  const allocator = new PoolAllocator(inputs)
  function* passing(some: Decision[], stage: (decision: Decision) => boolean | void): Steps<Decision[]> {
    const passed: Decision[] = []
    for (const decision of some) {
      if (stage(decision) !== false) passed.push(decision)
      yield
    }
    return passed
  }
  yield* passing(decisions, (decision) => allocator.noteClaims(decision))
  const kept = yield* passing(decisions, (decision) => allocator.keep(decision))
  yield* passing(decisions, (decision) => allocator.holdWithdrawn(decision))
  const granted = yield* passing(kept, (decision) => allocator.grantRequested(decision))
  yield* passing(granted, (decision) => allocator.fillUp(decision))
  return decisions
}

function annotationProblem({ requested, addressCount, families }: KubeService): Notice | undefined {
  const invalid = (message: string): Notice => ({ reason: 'InvalidAnnotation', message })
  if (addressCount !== undefined && !(/^[1-9]\d?$/u.test(addressCount) && Number(addressCount) <= ADDRESS_COUNT_MAX))
    return invalid(`${ANNOTATIONS.addressCount} must be a number from 1 to ${ADDRESS_COUNT_MAX}`)
  if ([...Map.groupBy(requested, familyOf).values()].some(({ length }) => length > ADDRESS_COUNT_MAX))
    return invalid(`a Service may request at most ${ADDRESS_COUNT_MAX} addresses per IP family`)
  const malformed = requested.find((text) => parseIp(text) === undefined)
  if (malformed !== undefined) return invalid(`the requested address ${JSON.stringify(malformed)} is not an IP address`)
  const foreign = requested.find((address) => !families.includes(familyOf(address)))
  return foreign === undefined
    ? undefined
    : invalid(`${foreign} is requested, but spec.ipFamilies lacks ${familyOf(foreign)}`)
}

interface Vip {
  pool: Pool
  /** The key of the first Service at the address. */
  firstUser: string
  sharingKeys: Set<string>
  /** The key of the Service that uses each port. */
  ports: Map<string, string>
}

class PoolAllocator {
  readonly #inputs: PoolInputs
  readonly #capacity = new Capacity()
  /** An address that a Service gives up stays taken until its status has changed. */
  readonly #vips = new Map<string, Vip>()
  /** The addresses of each sharing key. */
  readonly #shared = new Map<string, Set<string>>()
  /** Assigned addresses that one of their Services requests or offers to share. */
  readonly #claimed = new Set<string>()
  /** By pool and family: the addresses that have not been considered yet. */
  readonly #unused = new Map<Pool, Map<string, Cursor>>()

  constructor(inputs: PoolInputs) {
    this.#inputs = inputs
  }

  noteClaims({ service }: Decision): void {
    for (const address of service.assigned.addresses) if (claims(service, address)) this.#claimed.add(address)
  }

  /**
   * Services that already share an address stay together even if their keys differ. Otherwise a Service could evict
   * another by changing its own key. A Service leaves by dropping both its key and its request.
   * @returns false if the Service cannot have any address
   */
  keep(decision: Decision): boolean {
    const { service, ports, problems } = decision
    const assigned = service.assigned.addresses.filter((one) => service.families.includes(familyOf(one)))
    if (ports.length === 0 || !this.#capacity.fits(decision, Math.max(1, assigned.length))) return false
    for (const address of assigned) {
      const isLeaving = !claims(service, address) && (this.#claimed.has(address) || this.#vips.has(address))
      const problem =
        this.#addressProblem(address) ??
        (isLeaving ? this.#inUse(address) : (this.#portProblem(decision, address) ?? this.#limitProblem([address])))
      if (problem === undefined) this.#take(decision, address)
      else problems.push({ ...problem, message: `the address is withdrawn: ${problem.message}` })
    }
    const closed = decision.addresses.map((address) => this.#closedProblem(service, address)).find(Boolean)
    if (closed !== undefined) problems.push({ ...closed, message: `the address is kept, but ${closed.message}` })
    this.#capacity.count(decision)
    return true
  }

  holdWithdrawn({ service }: Decision): void {
    for (const address of service.assigned.addresses) {
      if (this.#vips.size < NODE_VIPS_MAX && !this.#vips.has(address) && this.#addressProblem(address) === undefined)
        this.#vipAt(address, service)
    }
  }

  /** Replaces the addresses of each family for which the Service requests some. @returns false if it cannot */
  grantRequested(decision: Decision): boolean {
    const { service } = decision
    const problem = annotationProblem(service) ?? this.#upgradeProblem(decision) ?? this.#requestProblem(decision)
    if (problem !== undefined) {
      decision.problems.push(problem)
      return false
    }
    const families = new Set(service.requested.map(familyOf))
    const addresses = [...service.requested, ...decision.addresses.filter((one) => !families.has(familyOf(one)))]
    if (!this.#capacity.fits(decision, addresses.length)) return false
    for (const address of service.requested) if (!decision.addresses.includes(address)) this.#take(decision, address)
    decision.addresses = addresses
    this.#capacity.count(decision)
    return true
  }

  /** Gives the Service the wanted number of addresses of each family for which it requests none. */
  fillUp(decision: Decision): void {
    const { service } = decision
    const { families, requested, addressCount = '1', requiresDualStack } = service
    const offered = this.#inputs.pools.offeredTo(service)
    const ofFamily = (list: string[], family: string): string[] => list.filter((one) => familyOf(one) === family)
    const available = families.filter(
      (family) =>
        ofFamily(decision.addresses, family).length > 0 ||
        offered.some((pool) => rangesOfFamily(pool, family).length > 0),
    )
    const wanted = requiresDualStack || available.length === 0 ? families : available
    const total = wanted.reduce((sum, family) => sum + (ofFamily(requested, family).length || Number(addressCount)), 0)
    if (!this.#capacity.fits(decision, total)) return
    decision.addresses = wanted.flatMap((family) => {
      const before = ofFamily(decision.addresses, family)
      if (ofFamily(requested, family).length > 0) return before
      const own = before.filter((address) => this.#otherPoolProblem(service, address) === undefined)
      const shared = this.#sharedAddresses(decision, family, offered)
      while (own.length < Number(addressCount)) {
        const found = shared.next().value ?? this.#nextUnused(offered, family)
        if (typeof found !== 'string') {
          decision.problems.push(found)
          break
        }
        this.#take(decision, found)
        own.push(found)
      }
      return (own.length > 0 ? own : before).slice(0, Number(addressCount))
    })
    this.#capacity.count(decision)
  }

  /** Older versions ignored the annotations of other load balancers, and an upgrade must not change an address. */
  #upgradeProblem({ service, addresses }: Decision): Notice | undefined {
    const { hasForeignRequest, assigned, requested } = service
    const isFromDpr = addresses.length > 0 && assigned.ports.length > 0
    if (hasForeignRequest !== true || !isFromDpr || this.#inputs.isEdited(service)) return undefined
    const families = new Set(requested.map(familyOf))
    const isUnwanted = (address: string): boolean =>
      families.has(familyOf(address))
        ? !requested.includes(address)
        : this.#otherPoolProblem(service, address) !== undefined
    if (!addresses.some(isUnwanted)) return undefined
    const remedy = `to move it, edit the annotation, or use ${ANNOTATIONS.addresses} or ${ANNOTATIONS.pool}`
    const message = `the Service keeps ${someOf(addresses)}, although an annotation requests otherwise; ${remedy}`
    return { reason: 'AddressKept', message }
  }

  #requestProblem(decision: Decision): Notice | undefined {
    const { service, addresses } = decision
    const { pools } = this.#inputs
    const name = pools.nameRequestedBy(service)
    if (name !== undefined && pools.offeredTo(service).length === 0)
      return { reason: 'AddressNotInPool', message: `this namespace has no pool named ${JSON.stringify(name)}` }
    const missing = service.requested.filter((address) => !addresses.includes(address))
    for (const address of missing) {
      const vip = this.#vips.get(address)
      const mayShare =
        vip === undefined || (service.sharingKey !== undefined && vip.sharingKeys.has(service.sharingKey))
      const problem =
        this.#addressProblem(address) ??
        this.#closedProblem(service, address) ??
        this.#otherPoolProblem(service, address) ??
        (mayShare ? this.#portProblem(decision, address) : this.#inUse(address))
      if (problem !== undefined) return problem
    }
    return this.#limitProblem(missing)
  }

  /** Yields the addresses of other Services with the same sharing key and other ports. */
  *#sharedAddresses(decision: Decision, family: string, offered: readonly Pool[]): Generator<string, undefined> {
    const { sharingKey } = decision.service
    if (sharingKey === undefined || sharingKey === SHARED_ON_REQUEST) return
    for (const address of this.#shared.get(sharingKey) ?? []) {
      if (familyOf(address) !== family || decision.addresses.includes(address)) continue
      if (offered.includes(this.#vips.get(address)!.pool) && this.#portProblem(decision, address) === undefined)
        yield address
    }
  }

  #nextUnused(offered: readonly Pool[], family: string): string | Notice {
    if (this.#vips.size >= NODE_VIPS_MAX) return TOO_MANY_ADDRESSES
    const cursors = offered.map((pool) => this.#cursorOf(pool, family))
    for (const cursor of cursors) {
      for (let address; (address = cursor.addresses.next().value) !== undefined;) {
        const problem = this.#addressProblem(address)
        if (problem?.reason === 'UnusableAddress') cursor.unusable = problem
        else cursor.hasUsable = true
        if (problem === undefined && !this.#vips.has(address)) return address
      }
    }
    const unusable = cursors.find((cursor) => cursor.unusable !== undefined)?.unusable
    if (unusable !== undefined && !cursors.some(({ hasUsable }) => hasUsable)) return unusable
    const remedy = `enlarge or request a pool, or share an address with the annotation ${ANNOTATIONS.sharedAddress}`
    return { reason: 'PoolExhausted', message: `no pool for this Service has a free ${family} address; ${remedy}` }
  }

  #cursorOf(pool: Pool, family: string): Cursor {
    const cursors = this.#unused.getOrInsertComputed(pool, () => new Map())
    const cursor = cursors.getOrInsertComputed(family, () => ({
      addresses: this.#inputs.pools.hostAddresses(pool, family),
      hasUsable: false,
    }))
    return cursor
  }

  /** Returns the reason why no Service can have the address. */
  #addressProblem(address: string): Notice | undefined {
    if (this.#vips.has(address)) return undefined
    const { pools, reserved, broadcasts } = this.#inputs
    const ip = parseIp(address)
    const kind = broadcasts.has(address) ? "a subnet's broadcast address" : ip === undefined ? ip : nonUnicastKind(ip)
    if (kind !== undefined)
      return { reason: 'UnusableAddress', message: `${address} is ${kind}; use a unicast address of the nodes' LAN` }
    if (pools.of(address) === undefined)
      return { reason: 'AddressNotInPool', message: `${address} is outside the pool` }
    const outsider = reserved.get(address)
    return outsider === undefined ? undefined : { reason: 'AddressInUse', message: `${address} belongs to ${outsider}` }
  }

  #closedProblem(service: KubeService, address: string): Notice | undefined {
    const pool = this.#poolOf(address)
    if (admits(pool, service)) return undefined
    return { reason: 'AddressNotInPool', message: `${address} is in the pool ${pool.name} of other namespaces` }
  }

  #otherPoolProblem(service: KubeService, address: string): Notice | undefined {
    const name = this.#inputs.pools.nameRequestedBy(service)
    if (name === undefined || name === this.#poolOf(address).name) return undefined
    return { reason: 'AddressNotInPool', message: `${address} is outside the requested pool ${name}` }
  }

  #inUse(address: string): Notice {
    const user = this.#vips.get(address)?.firstUser
    const remedy = `to share it, give both Services the same ${ANNOTATIONS.sharedAddress} annotation`
    const message = `${address} belongs to ${user === undefined ? 'another Service' : `Service ${user}`}; ${remedy}`
    return { reason: 'AddressInUse', message }
  }

  /** Searches the shorter list, so that trying all addresses costs at most FRONTENDS_MAX lookups. */
  #portProblem({ service, ports, portSet }: Decision, address: string): Notice | undefined {
    const used = this.#vips.get(address)?.ports
    if (used === undefined) return undefined
    for (const id of used.size < ports.length ? used.keys() : ports) {
      if (!used.has(id) || !portSet.has(id) || used.get(id) === service.key) continue
      return { reason: 'PortConflict', message: `Service ${used.get(id)} uses ${id} at ${address}` }
    }
    return undefined
  }

  #limitProblem(addresses: readonly string[]): Notice | undefined {
    const added = addresses.filter((address) => !this.#vips.has(address)).length
    return this.#vips.size + added > NODE_VIPS_MAX ? TOO_MANY_ADDRESSES : undefined
  }

  #poolOf(address: string): Pool {
    return this.#vips.get(address)?.pool ?? this.#inputs.pools.of(address)!
  }

  #vipAt(address: string, { key }: KubeService): Vip {
    return this.#vips.getOrInsertComputed(address, () => ({
      pool: this.#poolOf(address),
      firstUser: key,
      sharingKeys: new Set(),
      ports: new Map(),
    }))
  }

  #take(decision: Decision, address: string): void {
    const { key, sharingKey } = decision.service
    const vip = this.#vipAt(address, decision.service)
    for (const id of decision.ports) vip.ports.set(id, key)
    decision.addresses.push(address)
    if (sharingKey === undefined) return
    vip.sharingKeys.add(sharingKey)
    this.#shared.getOrInsertComputed(sharingKey, () => new Set()).add(address)
  }
}

interface Cursor {
  addresses: Iterator<string, undefined>
  hasUsable: boolean
  unusable?: Notice
}

/** A single surviving node must be able to announce all VIPs. */
const TOO_MANY_ADDRESSES: Notice = {
  reason: 'LimitExceeded',
  message: `DPR assigns at most ${NODE_VIPS_MAX} addresses; share addresses with the annotation ${ANNOTATIONS.sharedAddress}`,
}

function claims({ sharingKey, requested }: KubeService, address: string): boolean {
  return sharingKey !== undefined || requested.includes(address)
}
