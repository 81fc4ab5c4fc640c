/**
 * Simulates VIP failover with real membership cores (test/gossip/members/virtual-cluster.ts), one L2 segment that
 * carries ARP, and virtual time. A few lines here replace the I/O shell (node/features/ownership/vips/failover-runner.ts).
 * Use it only for what lab/world lacks: forged member records, IPv6, slow flow syncs and segments without a router.
 *
 * A host's link, daemon and kernel can fail independently. The kernel answers ARP for the node IP while the link is up;
 * the daemon answers for the VIPs that it announces.
 */
import type { Claim, Member, OwnRecord } from '../../../../../gossip/types.ts'
import { RestartLeases } from '../../../../../node/state/restart-leases.ts'
import { publishedView, withWithheld } from '../../../../../node/state/claims.ts'
import { parseIpBlock } from '../../../../../node/base/config/ip.ts'
import { hash32 } from '../../../../../lab/simulate/random.ts'
import { seededRandom } from '../../../../gossip/members/fixtures.ts'
import { VirtualCluster } from '../../../../gossip/members/virtual-cluster.ts'
import { Failover } from '../../../../../node/features/ownership/vips/failover.ts'
import type {
  FailoverEvent,
  FailoverInput,
  FailoverAction,
} from '../../../../../node/features/ownership/vips/failover-actions.ts'
import { advertise } from '../../../../../node/state/services/advertised.ts'
import type { Service } from '../../../../../node/state/services/service.ts'
import { PullTracker } from '../../../../../node/features/flows/sync/pull-tracker.ts'

export const SEGMENT = '10.1.0.0/16'
const RANGES = ['10.1.9.0/24', '10.1.10.0/23', '2001:db8:9::/64'].map((text) => parseIpBlock(text)!)
const LOOK_EVERY_MS = 100
const LEASE_MS = 1_000
const ARP_MS = 0.5
const PULL_MS = 150
const HOOK_MS = 50
const ASK_MS = 2

/** Address that a host is the home of. */
export const addressOf = (index: number): string => `10.1.9.${index + 1}`
export const ipv6Of = (index: number): string => `2001:db8:9::${(index + 1).toString(16)}`

/** Addresses that most tests publish. */
const ACCEPTED = [addressOf, ipv6Of].flatMap((homeOf) => Array.from({ length: 100 }, (_, i) => homeOf(i)))
const macOf = (index: number): string => `02:00:00:00:01:${(index + 16).toString(16)}`

/** Counts how often somebody has looked who comes before whom in line. */
export const compared = { times: 0 }

function rendezvous(address: string, id: string): number {
  compared.times++
  return hash32(`${address} ${id}`)
}

export interface FailoverHost {
  index: number
  failover: Failover
  leases: RestartLeases
  events: { atMs: number; event: FailoverEvent }[]
  link: boolean
  /** Addresses that the host's engine answers for. */
  announced: Set<string>
  /** Time at which the control plane last renewed the engine's lease. */
  lookedMs: number
  homes: string[]
  /** Claims in the host's record that it did not come by rightly. */
  lies: readonly Claim[]
  /** Other false entries of the host's record. */
  guise: Partial<OwnRecord>
  /** Answer to members that ask the host for an address, unless it is honest; silence: none. */
  refusal: 'honest' | 'yes' | 'no' | 'silence'
  tracker: PullTracker
  /** Members that the host has asked for flows since its daemon started, and the address that it asked about. */
  pulls: { atMs: number; address: string; from: number }[]
  version: number
  /** Version of the view that was looked at last. */
  seen: number
  /** Number of the daemon's current life: work that a dead process had under way does not come back. */
  life: number
}

export class FailoverNetwork {
  readonly cluster: VirtualCluster
  readonly hosts: FailoverHost[] = []
  /** Address → MAC of a machine that is no member and has it. */
  readonly conflictingHosts = new Map<string, string>()
  /** Clients on the segment, which the hosts know, where there has never been a router; undefined: there is or was one. */
  clients: string[] | undefined
  /** Addresses that each host accepts, from when it next says something new. */
  accepted: readonly string[] = ACCEPTED
  readonly #wireCut = new Set<string>()
  readonly #random = seededRandom(1)
  /** Hosts whose answers for published addresses are lost, as with a switch that inspects ARP. */
  readonly arpDropped = new Set<number>()
  /** Share of ARP frames that are lost. */
  arpLoss = 0
  /** If set, the network answers ARP for each VIP with the MAC of the host that ran the announce hook last. */
  assigned: Map<string, number> | undefined
  /** Additional time that pulls from a host take, ms. */
  readonly slowPulls = new Map<number, number>()
  /** Hosts whose datapaths cannot enforce services. */
  readonly withoutBpf = new Set<number>()
  #enforced: readonly Service[] = []
  #incarnation = 1
  /** Results that a host has worked out; while nothing changes they are the same objects, as in the daemon. */
  readonly #addresses = new WeakMap<FailoverHost, { of: string } & Pick<FailoverInput, 'published' | 'links'>>()

  private constructor(cluster: VirtualCluster, size: number, homeOf: typeof addressOf) {
    this.cluster = cluster
    for (let index = 0; index < size; index++) this.#boot(index, [homeOf(index)], false)
  }

  /** Makes a network of `size` hosts that have known each other for long; each is the home of one address. */
  static async create(seed: number, size: number, homeOf = addressOf): Promise<FailoverNetwork> {
    const cluster = await VirtualCluster.create(seed, size)
    cluster.startAcquainted()
    return new FailoverNetwork(cluster, size, homeOf)
  }

  get nowMs(): number {
    return this.cluster.nowMs
  }

  host(index: number): FailoverHost {
    return this.hosts[index]!
  }

  /** Hosts whose engines answer ARP for an address. */
  vipOwners(address: string): number[] {
    return this.hosts.filter((host) => this.#answers(host) && host.announced.has(address)).map(({ index }) => index)
  }

  /** Hosts whose engines answer ARP for an address, and can be heard. */
  answering(address: string): number[] {
    return this.vipOwners(address).filter((index) => !this.arpDropped.has(index))
  }

  /** Runs the network; a host looks within a millisecond at every change in its view, as at events. */
  run(ms: number, until?: () => boolean): boolean {
    return this.cluster.run(ms, () => {
      for (const host of this.hosts) {
        if (this.cluster.host(host.index).core.version !== host.seen && !this.isPaused(host.index)) this.#look(host)
      }
      return until?.() === true
    })
  }

  // -- faults ---------------------------------------------------------------------------------------------------

  killDaemon(index: number): void {
    this.cluster.killDaemon(index)
    this.host(index).life++
  }

  /** Restarts a daemon without any saved state. */
  restart(index: number, homes = this.host(index).homes): void {
    this.host(index).life++
    this.cluster.start(index, ++this.#incarnation)
    this.#boot(index, homes, true)
    for (const other of this.hosts) {
      if (other.index !== index) this.cluster.at(this.nowMs + 50, () => this.cluster.connect(index, other.index))
    }
  }

  /** Cuts a host's port: nothing passes. `carrier`: whether the host still sees a carrier. */
  unplug(index: number, carrier = false): void {
    this.host(index).link = carrier
    for (const other of this.hosts) if (other.index !== index) this.part(index, other.index)
    this.#wireCut.add(routerOf(index))
  }

  plug(index: number): void {
    this.host(index).link = true
    this.#wireCut.delete(routerOf(index))
    for (const other of this.hosts) {
      // A host whose own port is dead stays out of reach.
      if (other.index !== index && !this.#wireCut.has(routerOf(other.index)))
        this.#wireCut.delete(pair(index, other.index))
    }
    this.cluster.heal()
    for (const cut of this.#wireCut) {
      const [a, b] = cut.split(' ')
      if (b !== 'router') this.#cutGossip(Number(a), Number(b))
    }
  }

  /** Makes hooks move the VIPs, on a network that answers ARP for dead hosts. */
  useHooks(): void {
    this.assigned = new Map(this.hosts.flatMap(({ index, homes }) => homes.map((address) => [address, index])))
    for (const host of this.hosts) this.#say(host)
  }

  /** Cuts two hosts off from each other, for ARP as well. */
  part(a: number, b: number): void {
    this.#wireCut.add(pair(a, b))
    this.#cutGossip(a, b)
  }

  /** Cuts gossip between two hosts, while ARP passes. */
  blockGossip(a: number, b: number): void {
    this.#cutGossip(a, b)
  }

  pause(index: number, ms: number): void {
    this.cluster.pause(index, ms)
  }

  isPaused(index: number): boolean {
    return this.cluster.host(index).pausedUntilMs > this.nowMs
  }

  /** Changes the addresses that a host's configuration publishes. */
  publish(index: number, homes: string[]): void {
    const host = this.host(index)
    host.homes = homes
    this.#say(host)
  }

  /** Configures services that need enforcement on all hosts. */
  enforce(services: readonly Service[]): void {
    this.#enforced = services
    for (const host of this.hosts) this.#say(host)
  }

  /** Makes a host's record claim further addresses, for which it does not answer. */
  lie(index: number, claims: readonly Claim[], guise: Partial<OwnRecord> = {}): void {
    const host = this.host(index)
    host.lies = claims
    host.guise = guise
    this.#say(host)
  }

  /** Whether ARP passes between two hosts. */
  isWired(a: number, b: number): boolean {
    return this.host(a).link && this.host(b).link && !this.#wireCut.has(pair(a, b))
  }

  isUp(index: number): boolean {
    return this.cluster.host(index).up
  }

  // -- the shell ------------------------------------------------------------------------------------------------

  #boot(index: number, homes: string[], expectsPeers: boolean): void {
    const life = this.hosts[index]?.life ?? 0
    const leases = new RestartLeases(undefined, [])
    const host: FailoverHost = {
      index,
      leases,
      failover: new Failover({
        self: this.cluster.host(index).id,
        rendezvous,
        leases,
        silentMs: 1_000,
        expectsPeers,
        fastFailover: this.cluster.config,
        nowMs: this.nowMs,
      }),
      events: this.hosts[index]?.events ?? [],
      link: this.hosts[index]?.link ?? true,
      announced: new Set(),
      lookedMs: this.nowMs,
      homes,
      lies: [],
      guise: {},
      refusal: 'honest',
      tracker: new PullTracker(this.cluster.host(index).id, [], this.nowMs),
      pulls: [],
      version: 0,
      seen: -1,
      life,
    }
    this.hosts[index] = host
    this.#say(host)
    this.#round(host)
  }

  #say(host: FailoverHost): void {
    const { index, failover, homes, lies, guise } = host
    const enforced = this.#enforced
    this.cluster.setRecord(index, {
      homes: homes.filter((address) => !failover.withheld.has(address)),
      announces: [...failover.claims.filter(({ address }) => !lies.some((lie) => lie.address === address)), ...lies],
      accepts: [...this.accepted],
      draining: false,
      attachments: [{ segment: SEGMENT, address: `10.1.0.${index + 1}`, mac: macOf(index), mtu: 1_500 }],
      configured: this.assigned === undefined ? {} : { 'hooks.failover': 'majority' },
      ...(enforced.length > 0 &&
        advertise(enforced, { name: '' }, { health: new Map(enforced.map(({ name }) => [name, 'healthy'])) })),
      ...guise,
    })
  }

  /** Lets a host look again and again, as timers do: late if it is paused, never again once its process is gone. */
  #round(host: FailoverHost): void {
    const { life } = host
    const again = (): void => {
      if (this.host(host.index) !== host || host.life !== life) return
      if (this.isPaused(host.index)) {
        this.cluster.at(this.cluster.host(host.index).pausedUntilMs, again)
        return
      }
      this.#look(host)
      const nextMs = Math.min(host.failover.wakeMs, this.nowMs + LOOK_EVERY_MS)
      this.cluster.at(Math.max(nextMs, this.nowMs + 5), again)
    }
    this.cluster.at(this.nowMs, again)
  }

  #look(host: FailoverHost): void {
    if (!this.isUp(host.index)) return
    this.cluster.host(host.index).core.setLoad(this.nowMs, { load: 0, source: 'flows', ageMs: 0 })
    const input = this.#input(host)
    host.leases.note(input.members, this.nowMs)
    for (const action of host.failover.evaluate(input, this.nowMs)) this.#do(host, action)
    this.#pull(host, input.members)
    const { failover } = host
    host.lookedMs = this.nowMs
    host.seen = this.cluster.host(host.index).core.version
    host.announced = input.unsure ? new Set() : failover.announced
    for (const { address } of host.lies) host.announced.delete(address)
    if (failover.version === host.version) return
    host.version = failover.version
    this.#say(host)
  }

  #input(host: FailoverHost): FailoverInput {
    const { core } = this.cluster.host(host.index)
    const members = core.members(this.nowMs)
    return {
      members,
      ...this.#addressesOf(host, members),
      enforced: this.#enforced,
      canEnforce: !this.withoutBpf.has(host.index),
      serving: true,
      drained: false,
      unsure: core.isStale(this.nowMs),
      isHooked: this.assigned !== undefined,
      lastExchangeAgeMs: core.lastExchangeAgeMs(this.nowMs),
      isPulled: (address) => host.tracker.isPulled(address, this.nowMs),
      isPulledFromAll: (address) => host.tracker.isPulled(address, this.nowMs) && !host.tracker.isAwaited(address),
    }
  }

  #addressesOf(host: FailoverHost, members: readonly Member[]): Pick<FailoverInput, 'published' | 'links'> {
    const { withheld } = host.failover
    const of = JSON.stringify([this.cluster.host(host.index).core.version, [...withheld], host.link, this.clients])
    const known = this.#addresses.get(host)
    if (known?.of === of) return { published: known.published, links: known.links }
    const link = {
      segment: SEGMENT,
      up: host.link,
      gateways: this.clients === undefined ? ['10.1.0.254'] : [],
      acquaintances: this.clients ?? [],
    }
    const published = withWithheld(publishedView(members, RANGES, new Set()).addresses, withheld, members)
    const addresses = { of, published, links: [link] }
    this.#addresses.set(host, addresses)
    return { published, links: addresses.links }
  }

  #do(host: FailoverHost, action: FailoverAction): void {
    const { failover } = host
    switch (action.do) {
      case 'probe': {
        if (!host.link) {
          this.#later(host, 1, () => failover.probed(action.address, 'failed', this.nowMs))
          return
        }
        let answered = false
        this.#later(host, ARP_MS, () => {
          const mac = this.#whoHas(host, action.address)
          if (mac === undefined || !this.#isHeard()) return
          answered = true
          failover.probed(action.address, { mac }, this.nowMs)
        })
        this.#later(host, action.waitMs, () => {
          if (!answered) failover.probed(action.address, 'silent', this.nowMs)
        })
        return
      }
      case 'question': {
        const index = this.#hostAt(action.target)
        const isThere = index >= 0 && this.isWired(host.index, index)
        const found = index < 0 ? this.#whoHas(host, action.target) : isThere ? macOf(index) : undefined
        const mac = this.#isHeard() ? found : undefined
        const outcome = !host.link ? 'failed' : mac === undefined ? 'silent' : { mac }
        this.#later(host, mac === undefined ? action.waitMs : ARP_MS, () =>
          failover.claimProbed(action, outcome, this.nowMs),
        )
        return
      }
      case 'ask': {
        const index = this.#hostAt(action.target)
        const isThere =
          index < 0 ? host.link && !this.#wireCut.has(routerOf(host.index)) : this.isWired(host.index, index)
        if (isThere && this.#isHeard())
          this.#later(host, ARP_MS, () => failover.neighbourAnswered(action.segment, action.target, this.nowMs))
        return
      }
      case 'pull':
        host.tracker.begin(action.address, action.epoch, action.previous, this.nowMs)
        return
      case 'end-pull':
        host.tracker.end(action.address)
        return
      case 'release': {
        const asked = this.hosts.find(({ index }) => this.cluster.host(index).id === action.from)!
        const id = this.cluster.host(host.index).id
        if (!this.isUp(asked.index) || !this.isWired(asked.index, host.index)) return
        this.#later(asked, ASK_MS, () => {
          if (asked.refusal === 'silence') return
          const why =
            asked.refusal === 'honest' ? asked.failover.release(action.address, action.epoch, id) : asked.refusal
          this.#look(asked)
          this.#later(host, ASK_MS, () =>
            failover.releaseAnswered(action.address, action.epoch, why === undefined || why === 'yes'),
          )
        })
        return
      }
      case 'tell':
        host.events.push({ atMs: this.nowMs, event: action.event })
        return
      case 'hook':
        if (action.hook === 'release') return
        this.#later(host, HOOK_MS, () => {
          this.assigned?.set(action.address, host.index)
          failover.hookDone(action.address, action.epoch, true, this.nowMs)
        })
    }
  }

  #pull(host: FailoverHost, members: readonly Member[]): void {
    for (const pull of host.tracker.due(members, this.nowMs)) {
      const from = this.hosts.findIndex(({ index }) => this.cluster.host(index).id === pull.member)
      host.pulls.push({ atMs: this.nowMs, address: pull.address, from })
      this.#later(host, PULL_MS + (this.slowPulls.get(from) ?? 0), () =>
        host.tracker.done(pull, 'answered', this.nowMs),
      )
    }
  }

  /** Runs something on a daemon: after its pause, and not on the next daemon. */
  #later(host: FailoverHost, ms: number, run: () => void): void {
    const { life } = host
    const then = (): void => {
      if (host.life !== life || this.host(host.index) !== host) return
      if (this.isPaused(host.index)) this.cluster.at(this.cluster.host(host.index).pausedUntilMs, then)
      else run()
    }
    this.cluster.at(this.nowMs + ms, then)
  }

  /** Whether neither a question nor its answer is lost. */
  #isHeard(): boolean {
    return this.arpLoss === 0 || this.#random() >= 1 - (1 - this.arpLoss) ** 2
  }

  /** Host whose node address this is; −1: nobody's. */
  #hostAt(address: string): number {
    return this.hosts.findIndex(({ index }) => address === `10.1.0.${index + 1}`)
  }

  #whoHas(asker: FailoverHost, address: string): string | undefined {
    const assignee = this.assigned?.get(address)
    if (assignee !== undefined) return assignee === asker.index ? undefined : macOf(assignee)
    const outsider = this.conflictingHosts.get(address)
    if (outsider !== undefined) return outsider
    const owner = this.answering(address).find((index) => index !== asker.index && this.isWired(index, asker.index))
    return owner === undefined ? undefined : macOf(owner)
  }

  #answers({ index, link, lookedMs }: FailoverHost): boolean {
    return this.isUp(index) && link && !this.isPaused(index) && this.nowMs - lookedMs <= LEASE_MS
  }

  #cutGossip(a: number, b: number): void {
    this.cluster.cut(a, b)
    this.cluster.cut(b, a)
  }
}

function routerOf(index: number): string {
  return `${index} router`
}

function pair(a: number, b: number): string {
  return a < b ? `${a} ${b}` : `${b} ${a}`
}
