/** `dpr node reload`: reloads the daemon's configuration and reports the result. */
import { Command, Flags } from '@oclif/core'
import { CONFIG_QUERY_MS_MAX, type Outage } from '../../../node/base/schema/config-api.ts'
import type { ReloadJson } from '../../../node/base/schema/control-api.ts'
import { controlPost } from '../../../node/interfaces/api/control-client.ts'
import { SERVICES_NOT_IN_FORCE } from '../../../node/base/constants.ts'
import { NodeError } from '../../../node/base/errors.ts'
import { outageError } from '../../configuration/outages.ts'
import { socketFlags } from '../../socket-flags.ts'
import { jsonText } from '../../output.ts'

/** Time to read a large file, and to run its changed checks. */
const TRIAL_MS_MAX = 20_000

export default class NodeReload extends Command {
  static override summary = "Reload the daemon's configuration."
  static override description =
    'Like SIGHUP, but reports the result. Exits with 0 if all changes were applied, or with 54 if some changed keys ' +
    'need a restart. If the configuration is invalid, or a working service would lose its last node, nothing changes ' +
    'and the command exits with that error.'
  static override examples = ['<%= config.bin %> node reload']
  static override flags = {
    force: Flags.boolean({ summary: 'reload even if a working service would lose its last node' }),
    ...socketFlags,
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeReload)
    if (!flags.force) {
      // The reload itself reports a broken file, also to the log and the supervisor. Kubernetes has no trial.
      const trial = controlPost<{ outages: Outage[] }>(flags.socket, '/v1/reload/trial', {}, TRIAL_MS_MAX)
      const { outages } = await trial.catch(() => ({ outages: [] }))
      if (outages.length > 0) throw outageError(outages)
    }
    const result = await controlPost<ReloadJson>(flags.socket, '/v1/reload', {}, CONFIG_QUERY_MS_MAX)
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
