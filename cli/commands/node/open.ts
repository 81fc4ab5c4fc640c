/**
 * `dpr node open`: removes a dead daemon's tc steering filters, so that traffic goes directly to the local servers
 * (fail open). A supervisor should run it with --keep-access-lists whenever the daemon exits.
 */
import { dirname } from 'node:path'
import { Command } from '@oclif/core'
import { errnoOf } from '../../../node/base/errors.ts'
import {
  accessTable,
  areListsHeld,
  LISTS_HOLD,
  LISTS_LIFTED,
  setBpfListsLifted,
} from '../../../node/host/linux/access-table.ts'
import { isInstanceAlive } from '../../../node/host/process/single-instance.ts'
import { isUnitStopping, keepListsFlag } from '../../access-lists.ts'
import { socketFlags } from '../../socket-flags.ts'

const PARTLY_LIFTED =
  'the access lists are lifted, except in an eBPF datapath that still forwards; dpr node stop ends it'

export default class NodeOpen extends Command {
  static override summary =
    "Fail open: remove a dead daemon's steering filters so that traffic reaches the local servers."
  static override description =
    'The guard process normally does this. Use this command if both the daemon and the guard were killed. It also ' +
    'lifts the access lists, unless a systemd unit runs it while stopping. It does nothing if a daemon is running. ' +
    'To revert all other host changes as well, use dpr node stop.'
  static override examples = ['<%= config.bin %> node open']
  static override flags = { ...keepListsFlag, socket: socketFlags.socket }

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeOpen)
    const { openStoppedHost } = await import('../../../node/daemon/stopped-host.ts')
    const log = { info: () => undefined, warn: (_fields: object, message: string) => this.log(message) }
    try {
      const directory = dirname(flags.socket)
      await openStoppedHost(directory, log)
      if (await isInstanceAlive()) return
      if (flags['keep-access-lists'] || isUnitStopping()) {
        if (await areListsHeld(directory)) this.log(LISTS_HOLD)
      } else if (await accessTable(directory).remove()) {
        this.log((await setBpfListsLifted(true)) ? LISTS_LIFTED : PARTLY_LIFTED)
      }
    } catch (error) {
      if (errnoOf(error) !== 'E_HOST_BUSY') throw error
      this.log('nothing to do: a daemon is running or starting')
    }
  }
}
