/** `dpr node rotate-key`: replaces this node's WireGuard key pair. */
import { Command } from '@oclif/core'
import type { RotateKeyJson } from '../../../node/base/schema/control-api.ts'
import { controlPost } from '../../../node/interfaces/api/control-client.ts'
import { socketFlags } from '../../socket-flags.ts'
import { jsonText } from '../../output.ts'

export default class NodeRotateKey extends Command {
  static override summary = "Rotate this node's WireGuard key pair."
  static override description =
    'Peers learn the new public key automatically, and no connections are lost. Encrypted traffic to and from this ' +
    'node pauses for about a second. To rotate the cluster key instead, use dpr config rotate-cluster-key.'
  static override examples = ['<%= config.bin %> node rotate-key']
  static override flags = socketFlags

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeRotateKey)
    const { before, publicKey } = await controlPost<RotateKeyJson>(flags.socket, '/v1/wireguard/rotate-key')
    if (flags.json) this.log(jsonText({ before, publicKey }))
    else this.log(`new public key: ${publicKey} (previous: ${before})`)
  }
}
