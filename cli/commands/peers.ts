/** `dpr peers`: the members as this node sees them. */
import { Command, Flags } from '@oclif/core'
import type { PeerJson } from '../../node/api/control-api.ts'
import { controlGet } from '../../node/api/control-client.ts'
import type { HostColumnName } from '../../node/hosts/columns.ts'
import type { Paint } from '../../node/words.ts'
import { hostTable } from '../host-columns.ts'
import { answerText, paint } from '../output.ts'
import { socketFlags } from '../socket-flags.ts'
import { terminalWidth } from '../tables.ts'

export default class Peers extends Command {
  static override summary = 'Show the members of the cluster as this node sees them.'
  static override examples = ['<%= config.bin %> peers', '<%= config.bin %> peers --json | jq -r ".[].name"']
  static override flags = {
    ...socketFlags,
    'allow-list': Flags.boolean({
      summary: 'print the members’ ids for `gossip.allow`; check them before you use them',
      exclusive: ['json'],
    }),
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(Peers)
    const peers = await controlGet<PeerJson[]>(flags.socket, '/v1/peers')
    if (flags['allow-list']) return this.log(renderAllowList(peers))
    this.log(answerText(peers, flags.json, (answer) => renderPeers(answer, paint, terminalWidth())))
  }
}

const COLUMNS: readonly HostColumnName[] = [
  'member',
  'states',
  'address',
  'load',
  'requests',
  'mean',
  'capacity',
  'fromHere',
  'mode',
  'eligible',
  'announces',
  'homes',
  'report',
]

/** Renders an allow list for a configuration. Only the ids are proven; what stands beside them is for whoever checks them. */
export function renderAllowList(peers: readonly PeerJson[]): string {
  return [
    '# Remove every line that is not of a host of yours. The same list on every host.',
    'gossip:',
    '  allow:',
    ...peers.map(({ id, name, address, status }) => `    - ${id} # ${name}, ${address}, ${status}`),
  ].join('\n')
}

export function renderPeers(peers: readonly PeerJson[], paint: Paint, width = Infinity): string {
  return hostTable(COLUMNS, peers, paint, width)
}
