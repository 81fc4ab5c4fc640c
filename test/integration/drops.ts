/**
 * Counts the packets that daemons drop after the cluster has formed. During startup, a node correctly drops probes from
 * peers that it does not know yet.
 */
import type { Lab } from '../../lab/lab.ts'
import type { EventJson } from '../../node/base/schema/control-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { settledStatus } from './hosts.ts'

type Counts = Readonly<Record<string, number>>

export class DropWatch {
  readonly #lab: Lab
  readonly #before: ReadonlyMap<string, Counts>
  readonly #stale: Counts

  private constructor(lab: Lab, before: ReadonlyMap<string, Counts>, stale: Counts) {
    this.#lab = lab
    this.#before = before
    this.#stale = stale
  }

  /** Begins to watch every host of the lab. */
  static async begin(lab: Lab): Promise<DropWatch> {
    const counts = lab.hosts.map(async ({ name }) => [name, (await lab.status(name)).drops] as const)
    return new DropWatch(lab, new Map(await Promise.all(counts)), await stallEvents(lab))
  }

  /**
   * Reasons for drops since the watch began, with the number of packets, none of them 0. A host that stood still refuses
   * strangers that have waited for too long, which does not count.
   */
  async since(host: string): Promise<[reason: string, packets: number][]> {
    const { drops } = await settledStatus(this.#lab, host)
    const before = this.#before.get(host)
    const stoodStill = (await stallEvents(this.#lab))[host] !== this.#stale[host]
    return Object.entries(drops)
      .map(([reason, packets]): [string, number] => [reason, packets - (before?.[reason] ?? 0)])
      .filter(([reason, packets]) => packets !== 0 && !(stoodStill && reason === 'overload'))
  }
}

/** Counts each node's events about its own stalls. */
async function stallEvents(lab: Lab): Promise<Counts> {
  const counts = lab.hosts.map(async ({ name }) => {
    const events = await controlGet<EventJson[]>(lab.paths(name).socket, '/v1/events')
    return [name, events.filter(({ type }) => type === 'unsure').length] as const
  })
  return Object.fromEntries(await Promise.all(counts))
}
