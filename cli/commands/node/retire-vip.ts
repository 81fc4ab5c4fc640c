/** `dpr node retire-vip`: takes a VIP out of service that this node keeps although no configuration lists it. */
import { Args, Command } from '@oclif/core'
import { controlPost } from '../../../node/interfaces/api/control-client.ts'
import { jsonText } from '../../output.ts'
import { socketFlags } from '../../socket-flags.ts'

export default class NodeRetireVip extends Command {
  static override summary = 'Stop serving a VIP that no configuration lists.'
  static override description =
    'Run it on the node that keeps the VIP, which dpr status --cluster names. The cluster releases the VIP within ' +
    'ten seconds, and does not wait for its connections, so remove it from DNS first.'
  static override examples = ['<%= config.bin %> node retire-vip 10.1.0.101']
  static override args = { address: Args.string({ description: 'the VIP', required: true }) }
  static override flags = socketFlags

  override async run(): Promise<void> {
    const { args, flags } = await this.parse(NodeRetireVip)
    const answer = await controlPost<{ retired: string[] }>(flags.socket, '/v1/retire-vip', args)
    this.log(
      flags.json
        ? jsonText(answer)
        : `VIP ${answer.retired.join(', ')} is retired, and stops answering within ten seconds`,
    )
  }
}
