/** `dpr health accept`: makes a changed response of a `web` check the normal one, on all nodes. */
import { Args, Command, Flags } from '@oclif/core'
import { duration, someOf } from '../../../node/base/format.ts'
import type { AcceptJson } from '../../../node/base/schema/deploy-api.ts'
import { controlPost } from '../../../node/interfaces/api/control-client.ts'
import { responseText } from '../../output.ts'
import { socketFlags } from '../../socket-flags.ts'

/** The daemon waits for unresponsive peers twice. */
const TIMEOUT_MS = 30_000

export default class HealthAccept extends Command {
  static override summary = "Accept a web server's changed response on all nodes."
  static override description =
    'A web check learns the normal response of its server. Run this command on any node after an intended change, ' +
    'such as a new password prompt. The old and the new response are both healthy during the rollout.'
  static override examples = ['<%= config.bin %> health accept', '<%= config.bin %> health accept tcp/443 --status 401']
  static override args = {
    service: Args.string({ description: 'name of the service; default: all with a web check', ignoreStdin: true }),
  }
  static override flags = {
    status: Flags.integer({ summary: 'accept only this HTTP status, even before a server returns it', helpValue: 'N' }),
    ...socketFlags,
  }

  override async run(): Promise<void> {
    const { args, flags } = await this.parse(HealthAccept)
    const body = { service: args.service, status: flags.status }
    const result = await controlPost<AcceptJson>(flags.socket, '/v1/health/accept', body, TIMEOUT_MS)
    this.log(responseText(result, flags.json, render))
  }
}

function render({ accepted, unreached, validForMs }: AcceptJson): string {
  const lines = accepted.map(({ service, response, nodes }) => {
    const detail =
      nodes.length > 0 ? `seen on ${someOf(nodes)}` : `for a rollout that starts within ${duration(validForMs)}`
    return `${service}: accepted ${response} (${detail})`
  })
  if (accepted.length === 0) lines.push('nothing to accept: no node reports a changed response')
  if (unreached.length > 0)
    lines.push(`not reached: ${someOf(unreached)}; a node learns of an accepted response from the peers that give it`)
  return lines.join('\n')
}
