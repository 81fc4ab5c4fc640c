/** Configures and observes a service that names its containers. */
import type { Lab } from '../../../lab/lab.ts'
import { SERVICE_PORT } from '../../../lab/spec.ts'
import { logLines, untilStatus } from '../../integration/hosts.ts'
import { eventually } from '../../patience.ts'
import { type UntilServedBy, withoutLoss } from './load.ts'

export const COMPOSE_LABEL = 'com.docker.compose.service=web'
/** The number of each daemon's log lines that a failure prints. */
const LOG_LINES = 20

/** The lab's service, with the key `containers`. */
export function servicesWith(label: string): { services: object[] } {
  return { services: [{ protocol: 'tcp', port: SERVICE_PORT, containers: [label] }] }
}

/** Waits until every check has learned that status 200 is normal. */
export async function untilLearned(lab: Lab): Promise<void> {
  for (const { name } of lab.hosts)
    await untilStatus(lab, name, ({ checks }) => checks.every(({ normal }) => normal?.includes('200')))
}

/** Waits until every node sees exactly these nodes healthy and not drained. */
export async function untilInService(lab: Lab, ...hosts: string[]): Promise<void> {
  for (const { name } of lab.hosts) {
    const inService = async (): Promise<string[]> =>
      (await lab.peers(name))
        .filter(({ draining, services }) => !draining && services.every(({ health }) => health === 'healthy'))
        .map((peer) => peer.name)
    await eventually(
      `${name} sees ${hosts.join()} in service`,
      inService,
      (found) => found.toSorted().join() === hosts.join(),
    )
  }
}

/** Like `withoutLoss`, but `untilOnly` also waits for the nodes' views. All nodes must serve before and afterwards. */
export async function underLoad(lab: Lab, action: (untilOnly: UntilServedBy) => Promise<unknown>): Promise<void> {
  const all = lab.hosts.map(({ name }) => name)
  await untilInService(lab, ...all)
  await withoutLoss(lab, async (untilServedBy) => {
    const untilOnly: UntilServedBy = async (...hosts) => {
      await untilInService(lab, ...hosts)
      await untilServedBy(...hosts)
    }
    await action(untilOnly)
    await untilOnly(...all)
  }).catch((error: unknown) => {
    for (const host of all)
      for (const { time, msg } of logLines(lab, host).slice(-LOG_LINES)) console.error(host, time, msg)
    throw error
  })
}

/** Waits until a node has raised a condition. @returns its text */
export async function untilRaised(lab: Lab, host: string, code: string): Promise<string> {
  return (await eventually(`${code} on ${host}`, () => conditionText(lab, host, code), Boolean))!
}

export async function untilCleared(lab: Lab, host: string, code: string): Promise<void> {
  await eventually(
    `${code} on ${host}`,
    () => conditionText(lab, host, code),
    (text) => text === undefined,
  )
}

async function conditionText(lab: Lab, host: string, code: string): Promise<string | undefined> {
  return (await lab.status(host)).conditions?.find((condition) => condition.code === code)?.text
}
