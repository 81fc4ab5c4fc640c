/** `dpr unban`: lifts bans on all nodes. */
import { Args, Command, Flags } from '@oclif/core'
import type { UnbanJson } from '../../node/base/schema/ban-api.ts'
import { controlPost } from '../../node/interfaces/api/control-client.ts'
import { NodeError } from '../../node/base/errors.ts'
import { renderUnbanned } from '../ban-text.ts'
import { responseText } from '../output.ts'
import { socketFlags } from '../socket-flags.ts'

export default class Unban extends Command {
  static override summary = 'Lift bans in the whole cluster.'
  static override description =
    'Give each address or block as `dpr bans` lists it. Wider and narrower bans stay in force. An address that has no ' +
    'ban is not an error.'
  static override examples = ['<%= config.bin %> unban 203.0.113.7', '<%= config.bin %> unban --all']
  static override strict = false
  static override args = {
    address: Args.string({ description: 'one or more IP addresses or CIDR blocks', ignoreStdin: true }),
  }
  static override flags = {
    all: Flags.boolean({ summary: 'lift the bans of all addresses' }),
    'own-reason': Flags.string({
      summary: 'lift only the bans that this node set with this reason',
      helpValue: 'TEXT',
    }),
    'ipv6-subnet': Flags.boolean({ summary: 'also lift the ban of the /64, unless another banned address needs it' }),
    ...socketFlags,
  }

  override async run(): Promise<void> {
    const { argv, flags } = await this.parse(Unban)
    if (flags.all ? argv.length > 0 : argv.length === 0) {
      throw new NodeError('E_USAGE', 'dpr unban needs either addresses or --all', { remedy: 'see dpr unban --help' })
    }
    const body = {
      blocks: flags.all ? 'all' : argv,
      ownReason: flags['own-reason'],
      ...(flags['ipv6-subnet'] && { ipv6Subnet: true }),
    }
    this.log(responseText(await controlPost<UnbanJson>(flags.socket, '/v1/unban', body), flags.json, renderUnbanned))
  }
}
