/**
 * `dpr node open`: removes a dead daemon's tc steering filters, so that traffic goes directly to the local servers
 * (fail open). A supervisor should run it whenever the daemon exits.
 */
import { dirname } from 'node:path'
import { Command } from '@oclif/core'
import { errnoOf, sentenceOf } from '../../../node/base/errors.ts'
import { setBpfListsLifted } from '../../../node/host/linux/access-table.ts'
import { isInstanceAlive } from '../../../node/host/process/single-instance.ts'
import { liftLists, LISTS_TEXTS, listsFlags, observeLists } from '../../access-lists.ts'
import { socketFlags } from '../../socket-flags.ts'

const BUSY = 'nothing to do: a daemon is running or starting'
const PARTLY_LIFTED =
  'the access lists are lifted, except in an eBPF datapath that still forwards; dpr node stop ends it'

export default class NodeOpen extends Command {
  static override summary =
    "Fail open: remove a dead daemon's steering filters so that traffic reaches the local servers."
  static override description =
    'The guard process normally does this. Use this command if both the daemon and the guard were killed. The ' +
    'access lists stay in force. The command does nothing if a daemon is running. ' +
    'To revert all other host changes as well, use dpr node stop.'
  static override examples = ['<%= config.bin %> node open']
  static override flags = { ...listsFlags, socket: socketFlags.socket }

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeOpen)
    const { openStoppedHost, secureAccessLists } = await import('../../../node/daemon/stopped-host.ts')
    const log = { info: () => undefined, warn: (_fields: object, message: string) => this.log(message) }
    try {
      const directory = dirname(flags.socket)
      // Steering filters without a daemon also drop the admitted clients, so they go in any case.
      if (!flags['lift-access-lists']) await secureAccessLists(directory).catch((error) => this.warn(sentenceOf(error)))
      await openStoppedHost(directory, log)
      if (await isInstanceAlive()) this.log(BUSY)
      else if (!flags['lift-access-lists']) {
        const lists = await observeLists(directory)
        if (lists) this.log(LISTS_TEXTS[lists])
      } else if (await liftLists(directory)) {
        this.log((await setBpfListsLifted(true)) ? LISTS_TEXTS.lifted : PARTLY_LIFTED)
      }
    } catch (error) {
      if (errnoOf(error) !== 'E_HOST_BUSY') throw error
      this.log(BUSY)
    }
  }
}
