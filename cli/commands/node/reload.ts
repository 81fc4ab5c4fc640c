/** `dpr node reload`: reloads the daemon's configuration and reports the result. */
import { Command } from '@oclif/core'
import type { ReloadJson } from '../../../node/base/schema/control-api.ts'
import { controlPost } from '../../../node/interfaces/api/control-client.ts'
import { SERVICES_NOT_IN_FORCE } from '../../../node/base/constants.ts'
import { NodeError } from '../../../node/base/errors.ts'
import { socketFlags } from '../../socket-flags.ts'
import { jsonText } from '../../output.ts'

export default class NodeReload extends Command {
  static override summary = "Reload the daemon's configuration."
  static override description =
    'Like SIGHUP, but reports the result. Exits with 0 if all changes were applied, or with 54 if some changed keys ' +
    'need a restart. If the configuration is invalid, nothing changes and the command exits with that error.'
  static override examples = ['<%= config.bin %> node reload']
  static override flags = socketFlags

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeReload)
    const result = await controlPost<ReloadJson>(flags.socket, '/v1/reload')
    const { changed, needRestart, overridden, notInForce } = result
    if (flags.json) this.log(jsonText(result))
    else {
      this.log(changed.length === 0 ? 'no changes applied' : `applied: ${changed.join(', ')}`)
      if (overridden) this.log(`overridden by dpr policy set: ${overridden.join(', ')}; run dpr policy reset to apply`)
      for (const vip of result.retired ?? [])
        this.log(`VIP ${vip} is retired: no node lists it, and it stops answering when its connections have drained`)
      if (notInForce) this.log(SERVICES_NOT_IN_FORCE)
    }
    if (needRestart.length > 0)
      throw new NodeError('E_RELOAD_PARTIAL', `restart required for: ${needRestart.join(', ')}`)
  }
}
