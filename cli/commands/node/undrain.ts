/** `dpr node undrain`: returns a drained node to service. */
import { Command } from '@oclif/core'
import type { DrainJson } from '../../../node/base/schema/drain-api.ts'
import { controlPost } from '../../../node/interfaces/api/control-client.ts'
import { socketFlags } from '../../socket-flags.ts'
import { jsonText } from '../../output.ts'

export default class NodeUndrain extends Command {
  static override summary = 'Accept new connections on this node again.'
  static override description =
    'Cancels dpr node drain at any time. It also ends a running or failed dpr node deploy, so that other nodes ' +
    'can deploy. It cannot cancel dpr node stop.'
  static override examples = ['<%= config.bin %> node undrain']
  static override flags = socketFlags

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeUndrain)
    const left = await controlPost<DrainJson>(flags.socket, '/v1/undrain')
    this.log(flags.json ? jsonText(left) : 'this node accepts new connections')
  }
}
