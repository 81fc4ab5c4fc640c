/** `dpr policy reset`: undoes `dpr policy set`. */
import { Command, Flags } from '@oclif/core'
import { responseText } from '../../output.ts'
import { socketFlags } from '../../socket-flags.ts'
import { terminalWidth } from '../../tables.ts'
import { changePolicy, renderPolicy } from './show.ts'

export default class PolicyReset extends Command {
  static override summary = 'Return every node to the policy in its configuration file.'
  static override flags = {
    force: Flags.boolean({
      summary: 'switch away from the hash policy even though this breaks redirected connections',
    }),
    ...socketFlags,
  }

  override async run(): Promise<void> {
    const { force, json, socket } = (await this.parse(PolicyReset)).flags
    const policy = await changePolicy(socket, '/v1/policy/reset', { force })
    this.log(responseText(policy, json, (answer) => renderPolicy(answer, terminalWidth())))
  }
}
