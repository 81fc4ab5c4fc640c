/** Saves what the daemons recorded during a chaos step, so that a violation can be explained after the lab is gone. */
import { copyFileSync, mkdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describeError } from '../../lab/errors.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { eventsOf } from './chaos-checks.ts'
import { ALL } from './chaos-plan.ts'
import type { FaultCluster } from './cluster.ts'

export interface EvidenceMark {
  atMs: number
  logBytes: ReadonlyMap<string, number>
}

/** Marks the point from which `saveStep` saves. */
export function markEvidence({ lab }: FaultCluster): EvidenceMark {
  return { atMs: Date.now(), logBytes: new Map(ALL.map((host) => [host, statSync(lab.paths(host).daemonLog).size])) }
}

/** Returns the events that the running daemons have recorded since a mark, in order of time. */
export async function eventLines(cluster: FaultCluster, from: EvidenceMark): Promise<string[]> {
  const linesOf = async (host: string) =>
    (await eventsOf(cluster, host))
      .filter(({ at }) => at >= from.atMs)
      .map(({ at, type, address, member, epoch, why }) => {
        const subject = [host, type, address, member, epoch && `epoch ${epoch}`].filter(Boolean).join(' ')
        return `${new Date(at).toISOString()} ${subject}: ${why}`
      })
  const lines = await Promise.all(
    ALL.map((host) => linesOf(host).catch((error: unknown) => [`no events from ${host}: ${describeError(error)}`])),
  )
  return lines.flat().toSorted()
}

/** Saves each daemon's log, events, status, peers and flows, and the observer's RSTs and gratuitous ARPs. */
export async function saveStep(
  cluster: FaultCluster,
  directory: string,
  from: EvidenceMark,
  summary: object,
): Promise<void> {
  const { lab, observer } = cluster
  mkdirSync(directory, { recursive: true })
  const save = (name: string, value: unknown) =>
    writeFileSync(join(directory, name), `${JSON.stringify(value, null, 1)}\n`)
  const isRecent = ({ atMs }: { atMs: number }) => atMs >= from.atMs
  save('step.json', summary)
  save('wire.json', {
    resets: observer.resets.filter(isRecent),
    announcements: observer.announcements.filter(isRecent),
  })
  for (const host of ALL) {
    writeFileSync(
      join(directory, `${host}.log`),
      readFileSync(lab.paths(host).daemonLog).subarray(from.logBytes.get(host)),
    )
    const [events, status, peers, flows] = await Promise.all([
      eventsOf(cluster, host).then((all) => all.filter(({ at }) => at >= from.atMs), describeError),
      lab.status(host).catch(describeError),
      lab.peers(host).catch(describeError),
      controlGet(lab.paths(host).socket, '/v1/flows?limit=10000').catch(describeError),
    ])
    save(`${host}.json`, { events, status, peers, flows })
  }
}

/** Saves the complete logs. The loss of an idle connection may show several steps after its cause. */
export function saveLogs({ lab }: FaultCluster, directory: string): void {
  mkdirSync(directory, { recursive: true })
  for (const host of ALL) copyFileSync(lab.paths(host).daemonLog, join(directory, `${host}.log`))
}
