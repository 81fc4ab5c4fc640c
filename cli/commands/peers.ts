/** `dpr peers`: lists the cluster's nodes as this node sees them. */
import { Command, Flags } from '@oclif/core'
import type { PeerJson } from '../../node/base/schema/control-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import type { HostColumnName } from '../../node/interfaces/display/columns.ts'
import type { Paint } from '../../node/base/format.ts'
import { hostTable } from '../host-columns.ts'
import { responseText, paint } from '../output.ts'
import { socketFlags } from '../socket-flags.ts'
import { terminalWidth } from '../tables.ts'

export default class Peers extends Command {
  static override summary = 'List the nodes of the cluster as this node sees them.'
  static override examples = ['<%= config.bin %> peers', '<%= config.bin %> peers --json | jq -r ".[].name"']
  static override flags = {
    ...socketFlags,
    'allow-list': Flags.boolean({
      summary: 'print the node ids for `gossip.allow`; verify them before use',
      exclusive: ['json'],
    }),
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(Peers)
    const peers = await controlGet<PeerJson[]>(flags.socket, '/v1/peers')
    if (flags['allow-list']) return this.log(renderAllowList(peers))
    this.log(responseText(peers, flags.json, (answer) => renderPeers(answer, paint, terminalWidth())))
  }
}

const COLUMNS: readonly HostColumnName[] = [
  'member',
  'states',
  'role',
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
  'labels',
]

/**
 * Renders the `gossip.allow` section for the configuration file. Each node id has a YAML comment with the node's name,
 * address and status, to help the operator verify the id. Only the ids are authenticated.
 */
export function renderAllowList(peers: readonly PeerJson[]): string {
  return [
    '# Remove any node that you do not recognize. Use the same list on every node.',
    'gossip:',
    '  allow:',
    ...peers.map(({ id, name, address, status }) => `    - ${id} # ${name}, ${address}, ${status}`),
  ].join('\n')
}

export function renderPeers(peers: readonly PeerJson[], paint: Paint, width = Infinity): string {
  return hostTable(COLUMNS, peers, paint, width)
}
