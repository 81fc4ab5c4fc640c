/** Changes the responses of a simulated cluster's web servers, directly or by a deploy. */
import { errnoOf } from '../../node/base/errors.ts'
import type { WebResponse } from '../../node/host/checks/check-basics.ts'
import { DeployClient } from '../../node/interfaces/api/deploy-client.ts'
import type { Cluster } from './cluster.ts'

export type Status = WebResponse['status']
export const DONE = 'deploy complete'

export function respond(c: Cluster, status: Status, ...names: readonly string[]): void {
  for (const name of names) c.node(name).response = { status }
}

export async function failing(c: Cluster, names = c.running): Promise<string> {
  const statuses = await Promise.all(names.map((name) => c.status(name)))
  return names.filter((_, i) => statuses[i]!.checks.some(({ health }) => health !== 'healthy')).join()
}

/** Changes the response of some nodes. @returns the nodes that fail five seconds later */
export async function after(c: Cluster, status: Status, ...names: readonly string[]): Promise<string> {
  respond(c, status, ...names)
  await c.pass(5_000)
  return failing(c)
}

/** Deploys a release that returns a status. @returns the error, or the warnings, any advice and the last line */
export function deploy(c: Cluster, name: string, status: Status, then?: () => unknown, force = true): Promise<string> {
  const said: string[] = []
  const run = async () => {
    respond(c, status, name)
    void then?.()
    return { exitCode: 0, text: '' }
  }
  const client = new DeployClient({
    id: String(Math.random()),
    post: (body) => c.post(name, 'deploy', body),
    countLocal: async () => 0,
    pause: () => c.pass(250),
    nowMs: () => c.nowMs,
    command: { run, interruptedBy: undefined },
    force,
    drainMs: 0,
    healthMs: 3_000,
    say: (text) => said.push(text),
  })
  return client.run().then(
    () => said.filter((text) => /^warning|complete|accept/u.test(text)).join('\n'),
    (error: Error) => `${errnoOf(error)} ${error.message}`,
  )
}
