/** Runs the real client of `dpr node deploy` on a simulated node. */
import { errnoOf } from '../../node/base/errors.ts'
import { DeployClient } from '../../node/interfaces/api/deploy-client.ts'
import type { Cluster } from './cluster.ts'

export interface Options {
  commandMs?: number
  exitCode?: number
  force?: boolean
  services?: string[]
  connections?: number
  /** The client is killed when it sees this phase. */
  killedIn?: string
}

/** Runs `dpr node deploy`. @returns `done`, `killed` or an error code */
export function deploy(c: Cluster, name: string, options: Options = {}): Promise<string | undefined> {
  const { commandMs = 2_000, exitCode = 0, force = false, services, connections = 0, killedIn = 'no phase' } = options
  const { timeline, errors } = c.site.world
  const killed = Promise.withResolvers<string>()
  const run = async () => {
    if (logged(c, 'command').length > logged(c, 'exit').length) errors.push('two commands run at once')
    timeline.add('command', name)
    await c.pass(commandMs)
    timeline.add('exit', name)
    return { exitCode, text: `exited with ${exitCode}` }
  }
  const client: DeployClient = new DeployClient({
    id: String(Math.random()),
    post: (body) =>
      client.result?.phase === killedIn ? new Promise(() => killed.resolve('killed')) : c.post(name, 'deploy', body),
    countLocal: async () => connections,
    pause: () => c.pass(100),
    nowMs: () => c.nowMs,
    command: { run, interruptedBy: undefined },
    force,
    services,
    healthMs: 30_000,
    say: () => undefined,
  })
  return Promise.race([killed.promise, client.run().then(() => 'done', errnoOf)])
}

export const logged = (c: Cluster, what: string) =>
  c.site.world.timeline.entries.flatMap(({ source, text }) => (source === what ? text : []))
