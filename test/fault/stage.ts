/** The context in which a scenario runs: the cluster, its clients and the recorded measurements. */
import { ProbeClient, type SteadyClient } from '../../lab/load/clients.ts'
import { pause, type FaultCluster } from './cluster.ts'
import { eventually } from '../patience.ts'

/** Time in which the late effects of a fault on connections show. */
export const AFTERMATH_MS = 2_000

export class Stage {
  readonly cluster: FaultCluster
  readonly client: SteadyClient
  readonly measured: Record<string, number[]> = {}
  readonly problems: string[] = []
  /** Number of repetitions of what a scenario does again and again: 1 in the gate. */
  readonly repetitions: number
  readonly say: (line: string) => void
  readonly #probes: ProbeClient[] = []
  readonly #undo: (() => Promise<void>)[] = []
  #firstMs: number | undefined

  constructor(cluster: FaultCluster, client: SteadyClient, repetitions: number, say: (line: string) => void) {
    this.cluster = cluster
    this.client = client
    this.repetitions = repetitions
    this.say = say
  }

  /** Notes an event. @returns the time, ms since the epoch; the first call is when the trouble began */
  mark(what: string): number {
    const nowMs = Date.now()
    this.#firstMs ??= nowMs
    this.say(`  ${what}`)
    return nowMs
  }

  get firstMs(): number {
    return this.#firstMs ?? Date.now()
  }

  measure(name: string, value: number): void {
    ;(this.measured[name] ??= []).push(Math.round(value))
  }

  /** Notes something that must hold and did not; the scenario goes on. */
  problem(text: string): void {
    this.problems.push(text)
  }

  expect(condition: boolean, text: string): void {
    if (!condition) this.problem(text)
  }

  async until(what: string, condition: () => Promise<boolean>): Promise<void> {
    await eventually(what, condition, Boolean, { everyMs: 25 })
  }

  /** Opens a new connection to an address all the time, from a client in another subnet, until the scenario is over. */
  async probe(address: string, everyMs?: number, timeoutMs?: number): Promise<ProbeClient> {
    const probe = new ProbeClient(this.cluster.lab, address, everyMs, timeoutMs)
    this.#probes.push(probe)
    // The probe must succeed before the trouble begins: one that is still being started would not see it.
    await probe.untilSucceeding(0)
    return probe
  }

  /** Registers what is undone when the scenario is over, however it ends; the last one first. Idempotent functions only. */
  afterwards(undo: () => Promise<void>): void {
    this.#undo.push(undo)
  }

  /** Waits until all others see the member in one of the states. */
  untilSeen(member: string, states: readonly string[]): Promise<void> {
    return this.until(`${member} is ${states.join(' or ')}`, async () => {
      const views = await Promise.all(this.cluster.others(member).map((host) => this.cluster.lab.peers(host)))
      return views.every((view) => states.includes(view.find(({ name }) => name === member)?.status ?? 'unknown'))
    })
  }

  untilIneligible(member: string): Promise<void> {
    return this.until(`no peer sends new flows to ${member}`, async () => {
      const views = await Promise.all(this.cluster.others(member).map((host) => this.cluster.lab.peers(host)))
      return views.every((view) => view.find(({ name }) => name === member)?.eligible === false)
    })
  }

  /** Waits until somebody else in the segment answers for the host's address, as the observer hears it. */
  async untilTakenOver(host: string, sinceMs: number): Promise<void> {
    const { observer } = this.cluster
    const address = this.cluster.vipOf(host)
    const own = this.cluster.lab.host(host).mac
    await this.until(`${address} has failed over`, async () =>
      observer.announcements.some((one) => one.atMs > sinceMs && one.address === address && one.mac !== own),
    )
  }

  /** Names of the nodes that any node declared dead while `act` ran. */
  async deathsDuring(act: () => Promise<void>): Promise<string[]> {
    const { cluster } = this
    const deaths = new Set<string>()
    const over = new AbortController()
    const watch = (async () => {
      while (!over.signal.aborted) {
        const views = await Promise.all(cluster.others().map((host) => cluster.lab.peers(host).catch(() => [])))
        for (const { name, status } of views.flat()) if (status === 'dead') deaths.add(name)
        await pause(250)
      }
    })()
    try {
      await act()
    } finally {
      over.abort()
      await watch
    }
    return [...deaths]
  }

  /** Waits until the cluster has recovered and all connections transfer data, and watches for late effects. */
  async untilRecovered(): Promise<void> {
    await this.cluster.untilWhole()
    await this.client.untilMoving()
    await pause(AFTERMATH_MS)
  }

  async end(): Promise<void> {
    for (const undo of this.#undo.splice(0).toReversed()) {
      await undo().catch((error: unknown) => this.problem(`cleanup failed: ${String(error)}`))
    }
    await Promise.all(this.#probes.splice(0).map((probe) => probe.end()))
  }
}
