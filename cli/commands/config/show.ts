/** `dpr config show`: prints the services in force, in the form that `dpr config apply` reads. */
import { Command, Flags } from '@oclif/core'
import { configFileOf, loadConfig, loadValidSections } from '../../../node/base/config/config.ts'
import { renderServices } from '../../../node/base/config/services-yaml.ts'
import { shareableServices } from '../../../node/base/config/shared-services.ts'
import { NodeError, errnoOf } from '../../../node/base/errors.ts'
import { loadDocument } from '../../../node/features/configuration/document-file.ts'
import { linuxFiles } from '../../../node/host/linux/files.ts'
import { daemonOf } from '../../configuration/command.ts'
import { originText } from '../../configuration/origin.ts'
import { readConfig } from '../../configuration/progress.ts'
import { jsonText } from '../../output.ts'
import { configFlags } from '../../socket-flags.ts'

export default class ConfigShow extends Command {
  static override summary = 'Print the services in force, as dpr config apply reads them.'
  static override description =
    "Before the first apply, these are the services of this node's file. Without a daemon, the command prints what " +
    'this node has stored.'
  static override examples = ['<%= config.bin %> config show > services.yaml']
  static override flags = { json: Flags.boolean({ summary: 'print JSON instead of YAML' }), ...configFlags }

  override async run(): Promise<void> {
    const { flags } = await this.parse(ConfigShow)
    const { config, current } = await readConfig(daemonOf(flags)).catch((error: unknown) => {
      if (errnoOf(error) !== 'E_SOCKET_UNREACHABLE') throw error
      // A broken file may be the reason why no daemon runs.
      const file = loadValidSections(flags.config ?? configFileOf(process.env), process.env)
      if (file.kubernetes !== undefined) throw error
      const { stored, problem } = loadDocument(linuxFiles, file.stateDirectory)
      if (stored === undefined && problem !== undefined) {
        const remedy = `run the command ${process.getuid!() === 0 ? '' : 'as root, or '}on a node whose daemon runs`
        throw new NodeError(
          'E_SOCKET_UNREACHABLE',
          `no daemon responds, and the stored document is unusable (${problem})`,
          { remedy },
        )
      }
      this.logToStderr('warning: no daemon responds on this node, so the cluster may have newer services')
      return { config: undefined, current: stored?.document }
    })
    const services =
      current?.services ??
      config?.fileServices ??
      shareableServices(loadConfig({ file: flags.config, env: process.env, flags: {} }))
    const basedOn = originText({ services, current })
    this.log(flags.json ? jsonText({ basedOn, services }) : `# ${basedOn}\n${renderServices(services).trimEnd()}`)
  }
}
