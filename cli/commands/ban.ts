/** `dpr ban`: bans clients from all services on all nodes. */
import { Args, Command, Flags } from '@oclif/core'
import { BAN_MS_DEFAULT, type BansJson } from '../../node/base/schema/ban-api.ts'
import { controlPost } from '../../node/interfaces/api/control-client.ts'
import { renderBanned } from '../ban-text.ts'
import { responseText } from '../output.ts'
import { milliseconds } from '../quantities.ts'
import { socketFlags } from '../socket-flags.ts'

export default class Ban extends Command {
  static override summary = 'Ban clients from all services of the cluster for a limited time.'
  static override description =
    'Every node drops new connections from these clients to service ports. Open connections and other ports are not ' +
    'affected. A ban never shortens an existing ban.'
  static override examples = [
    '<%= config.bin %> ban 203.0.113.7',
    '<%= config.bin %> ban 198.51.100.0/24 2001:db8:1::/48 --for 7d --reason "password guessing"',
  ]
  static override strict = false
  static override args = {
    address: Args.string({ description: 'one or more IP addresses or CIDR blocks', required: true, ignoreStdin: true }),
  }
  static override flags = {
    for: Flags.string({ summary: 'duration of the ban, from 1s to 30d (default: 1h)', helpValue: 'DURATION' }),
    reason: Flags.string({ summary: 'note to show in `dpr bans`', helpValue: 'TEXT' }),
    'ipv6-subnet': Flags.boolean({ summary: 'also ban the /64 of each IPv6 address, unless it contains a node' }),
    ...socketFlags,
  }

  override async run(): Promise<void> {
    const { argv: blocks, flags } = await this.parse(Ban)
    const forMs = flags.for === undefined ? BAN_MS_DEFAULT : milliseconds('for', flags.for)
    const body = { blocks, forMs, reason: flags.reason, ...(flags['ipv6-subnet'] && { ipv6Subnet: true }) }
    const response = await controlPost<BansJson>(flags.socket, '/v1/ban', body)
    this.log(responseText(response, flags.json, (banned) => renderBanned(banned, forMs)))
  }
}
