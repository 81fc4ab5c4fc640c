/** `dpr bans`: lists the cluster's bans as this node has them. */
import { Args, Command } from '@oclif/core'
import type { BansJson } from '../../node/base/schema/ban-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { renderBans } from '../ban-text.ts'
import { responseText } from '../output.ts'
import { socketFlags } from '../socket-flags.ts'
import { terminalWidth } from '../tables.ts'

export default class Bans extends Command {
  static override summary = 'List the banned clients.'
  static override examples = ['<%= config.bin %> bans', '<%= config.bin %> bans 203.0.113.7']
  static override args = {
    address: Args.string({ description: 'list only the bans that cover this address or block', ignoreStdin: true }),
  }
  static override flags = socketFlags

  override async run(): Promise<void> {
    const { args, flags } = await this.parse(Bans)
    const query = args.address === undefined ? '' : `?covering=${encodeURIComponent(args.address)}`
    const response = await controlGet<BansJson>(flags.socket, `/v1/bans${query}`)
    this.log(responseText(response, flags.json, (bans) => renderBans(bans, terminalWidth())))
  }
}
