/** The steady traffic of a run: sessions that are replaced when they end, and a stream of new connections. */
import { CONNECTS_PER_S, RESUMED_MS, SERVED_WITHIN_MS } from '../../invariants/guarantees.ts'
import type { Attempt } from '../../invariants/history.ts'
import { isExcused } from '../../invariants/outages.ts'
import type { SimulatedNode } from '../machine/node.ts'
import type { Tuple } from '../network/frames.ts'
import { watchNetwork } from '../network-watch.ts'
import { ableNodes, canMeetPeer } from '../servable.ts'
import { isStranded } from '../sides.ts'
import type { Site } from '../site.ts'
import { addressesOf, DNS_NAME, type ServiceName } from '../spec.ts'
import { watchSpread } from '../spread-watch.ts'
import { ClientMachine, type Destination } from './client-machine.ts'
import { RoleObserver } from './role-observer.ts'
import { type Session, type TcpKind, TcpSession, UDP_MOVED_MS, UdpSession } from './sessions.ts'

/** The sessions of each service. There are enough for every node to get some. */
const SESSIONS: Readonly<Record<ServiceName, readonly (readonly [TcpKind | 'udp', number])[]>> = {
  web: [
    ['echo', 6],
    ['idle', 12],
    ['receive', 6],
  ],
  voice: [['udp', 6]],
  ftp: [['idle', 6]],
  db: [['echo', 3]],
}
const ATTEMPT_EVERY_MS = 1_000
const LIFE_MS = { min: 4_000, spread: 12_000 }
const FINISH_MS = UDP_MOVED_MS + 5_000

export class Workload {
  readonly #site: Site
  readonly #machine: ClientMachine
  readonly #sessions = new Set<Session>()
  /** When no node could last serve each service at each target. */
  readonly #unservableMs = new Map<string, number>()
  #unjoined: readonly SimulatedNode[]
  #isFinishing = false

  /** Starts the traffic. */
  constructor(site: Site) {
    const { spec, history } = site.world
    this.#site = site
    this.#unjoined = site.nodes.filter(({ daemon }) => daemon === undefined)
    this.#machine = new ClientMachine(site.world)
    watchNetwork(site, this.#machine)
    void watchSpread(site)
    const addresses = addressesOf(spec)
    for (const service of spec.services) {
      for (const [kind, base] of SESSIONS[service]) {
        const count = service === 'web' ? base * (spec.webFactor ?? 1) : base
        for (let i = 0; i < count; i++) {
          const to = { service, address: addresses[i % addresses.length]!, client: service === 'ftp' ? i : 0 }
          this.#hold(to, kind, spec.hasLongLivedClients && i < (2 * count) / 3)
        }
      }
      if (service === 'web' || service === 'db') for (const address of addresses) this.#visit(service, address)
    }
    if (spec.dns) this.#visit('web', DNS_NAME)
    if (spec.services.includes('db')) history.exclusiveServices.add('db')
  }

  /** Ends all sessions with a last request. Those that get no answer are hung. */
  async finish(): Promise<void> {
    const { scheduler, history } = this.#site.world
    this.#isFinishing = true
    for (const { tcp } of [this.#machine.stack, ...this.#site.nodes.map(({ stack }) => stack)])
      for (const socket of tcp.sockets.values()) socket.hurry()
    for (const session of this.#sessions) session.finish()
    const mustSurvive = ({ connection }: Session): boolean =>
      connection !== undefined && !isExcused({ ...connection, failedMs: scheduler.now() }, history.outages)
    const endMs = scheduler.now() + FINISH_MS
    do await scheduler.sleep(1_000)
    while (scheduler.now() < endMs && this.#sessions.values().some(mustSurvive))
    for (const { connection } of this.#sessions) if (connection !== undefined) this.#machine.ended(connection, 'hung')
  }

  #hold(to: Destination, kind: TcpKind | 'udp', isLongLived: boolean): void {
    const machine = this.#machine
    // The pause lets a draining node see that a sticky client has left.
    this.#after(machine.random() * 3_000, () => {
      if (!this.#isOffered(to.service)) return
      const replace = (): void => {
        this.#sessions.delete(session)
        this.#hold(to, kind, isLongLived)
      }
      const session = kind === 'udp' ? new UdpSession(machine, to, replace) : new TcpSession(machine, to, kind, replace)
      this.#sessions.add(session)
      if (!isLongLived) this.#after(LIFE_MS.min + machine.random() * LIFE_MS.spread, () => session.finish())
      if (to.service === 'ftp') this.#transfer(to, session)
    })
  }

  /** Opens further connections while a sticky client's session lasts, as passive FTP does. */
  #transfer(to: Destination, session: Session): void {
    this.#after(ATTEMPT_EVERY_MS * (1 + this.#machine.random()), () => {
      if (!this.#sessions.has(session) || !this.#isOffered(to.service)) return
      if (session.connection !== undefined) this.#attempt(to, { target: to.address, session: session.connection })
      this.#transfer(to, session)
    })
  }

  #visit(service: ServiceName, target: string): void {
    const { world, api } = this.#site
    const { random } = this.#machine
    let latest = { startedMs: 0, isServed: true }
    const role = service === 'db' ? new RoleObserver(world, service, target) : undefined
    const note = ({ backend, startedMs }: Attempt, entry: string | undefined, lastEntry: string | undefined): void => {
      if (startedMs < latest.startedMs) return
      const isServed = backend !== undefined
      if (isServed !== latest.isServed)
        world.timeline.add('client', `new connections to ${service} at ${target} ${isServed ? 'succeed' : 'fail'}`)
      latest = { startedMs, isServed }
      // If the entry node has changed meanwhile, either may have chosen the backend node.
      if (isServed && entry === lastEntry) role?.answered(entry, backend)
    }
    const next = (): void => {
      const address = target === DNS_NAME ? api.record[Math.floor(random() * api.record.length)]! : target
      const client = Math.floor(random() ** 2 * 8)
      const done = (attempt: Attempt): void => note(attempt, entry, this.#machine.entryOf(tuple))
      const tuple = this.#attempt({ service, address, client }, { target }, done)
      const entry = this.#machine.entryOf(tuple)
      const isAfterChange = world.scheduler.now() < (world.history.changes.at(-1)?.atMs ?? 0) + SERVED_WITHIN_MS
      const rate = isAfterChange ? Math.max(1, CONNECTS_PER_S / addressesOf(world.spec).length) : 1
      this.#after((ATTEMPT_EVERY_MS / rate) * (0.5 + random()), next)
    }
    next()
  }

  #isOffered(service: ServiceName): boolean {
    return this.#site.nodes.some(({ config }) =>
      (config['services'] as { name: string }[]).some(({ name }) => name === service),
    )
  }

  /** An attempt that fails is not servable if the last node that could serve it has gone meanwhile. */
  #attempt(to: Destination, facts: Pick<Attempt, 'target' | 'session'>, done?: (attempt: Attempt) => void): Tuple {
    const tuple = this.#machine.attempt(to, { ...facts, ...this.#premise(to.service, facts.target) }, (attempt) => {
      if (wasStranded) attempt.isServable = false
      if (attempt.backend === undefined) attempt.isServable &&= this.#premise(to.service, facts.target).isServable
      done?.(attempt)
    })
    const wasStranded = isStranded(this.#site, to.service, to.address, this.#machine.entryOf(tuple))
    return tuple
  }

  #premise(service: ServiceName, target: string): Pick<Attempt, 'isServable' | 'able'> {
    this.#unjoined = this.#unjoined.filter((node) => !canMeetPeer(this.#site, node))
    const able = ableNodes(this.#site, service, target, this.#unjoined)
    const [key, nowMs] = [`${service} ${target}`, this.#site.world.scheduler.now()]
    if (able.length === 0) this.#unservableMs.set(key, nowMs)
    return { isServable: nowMs - (this.#unservableMs.get(key) ?? -Infinity) > RESUMED_MS, able }
  }

  #after(ms: number, task: () => void): void {
    this.#machine.stack.after(ms, () => {
      if (!this.#isFinishing) task()
    })
  }
}
