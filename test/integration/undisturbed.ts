/**
 * Retries a test if a node stalled while it ran. After a stall, a node treats its cluster state as stale: until its
 * peers respond, it serves new flows locally and drops packets that were queued too long. Its peers suspect it and send
 * it no new flows. That is correct, but breaks tests of backend selection. On a machine that freezes occasionally, it
 * happens to all nodes of a lab.
 */
import type { Lab } from '../../lab/lab.ts'
import type { EventJson } from '../../node/api/control-api.ts'
import { controlGet } from '../../node/api/control-client.ts'
import { eventually } from '../patience.ts'
import { agreed } from './hosts.ts'

const ATTEMPTS = 3

/** How often each host has become unsure, or sure again, by its name. */
export function unsureness(lab: Lab): Promise<Record<string, number>> {
  return eventCounts(lab, ['unsure'])
}

async function eventCounts(lab: Lab, types: readonly string[]): Promise<Record<string, number>> {
  const counts = lab.hosts.map(async ({ name }) => {
    const events = await controlGet<EventJson[]>(lab.paths(name).socket, '/v1/events')
    return [name, events.filter(({ type }) => types.includes(type)).length] as const
  })
  return Object.fromEntries(await Promise.all(counts))
}

/**
 * For `it`: runs a test once more, or twice, if it fails and a host was unsure or suspected meanwhile.
 * @param body must be able to run again, and ends no host
 */
export function undisturbed(labOf: () => Lab, body: () => Promise<void>): () => Promise<void> {
  return async () => {
    const lab = labOf()
    const disturbances = async (): Promise<string> =>
      JSON.stringify(await eventCounts(lab, ['unsure', 'member-suspect']))
    for (let attempt = 1; ; attempt++) {
      const before = await disturbances()
      try {
        await body()
        return
      } catch (error) {
        if (attempt === ATTEMPTS || (await disturbances()) === before) throw error
        console.log(
          `a host was unsure or suspected, so once more: ${error instanceof Error ? error.message : 'no error'}`,
        )
      }
      const names = lab.hosts.map(({ name }) => name)
      const stale = async (): Promise<boolean[]> =>
        (await Promise.all(names.map((name) => lab.status(name)))).map((status) => status.unsure)
      await eventually('all are sure of themselves', stale, (all) => !all.includes(true))
      await agreed(lab, names)
    }
  }
}
