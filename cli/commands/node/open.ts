/**
 * `dpr node open`: removes a dead daemon's tc steering filters, so that traffic goes directly to the local servers
 * (fail open). A supervisor should run this command whenever the daemon exits.
 */
import { dirname } from 'node:path'
import { Command } from '@oclif/core'
import { errnoOf } from '../../../node/base/errors.ts'
import { socketFlags } from '../../socket-flags.ts'

export default class NodeOpen extends Command {
  static override summary =
    "Fail open: remove a dead daemon's steering filters so that traffic reaches the local servers."
  static override description =
    'The guard process normally does this. Use this command if both the daemon and the guard were killed. It does ' +
    'nothing if a daemon is running or no filters remain. To revert all other host changes as well, use dpr node stop.'
  static override examples = ['<%= config.bin %> node open']
  static override flags = { socket: socketFlags.socket }

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeOpen)
    const { openStoppedHost } = await import('../../../node/daemon/stopped-host.ts')
    const log = { info: () => undefined, warn: (_fields: object, message: string) => this.log(message) }
    try {
      await openStoppedHost(dirname(flags.socket), log)
    } catch (error) {
      if (errnoOf(error) !== 'E_HOST_BUSY') throw error
      this.log('nothing to do: a daemon is running or starting')
    }
  }
}
