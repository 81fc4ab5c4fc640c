/** `dpr config rollback`: applies the services from before the last change. */
import { Command } from '@oclif/core'
import { changeFlags, runChange } from '../../configuration/command.ts'

export default class ConfigRollback extends Command {
  static override summary = 'Undo the last change of the services on all nodes.'
  static override description =
    'Applies the previous services as a new version, like dpr config apply. A second rollback therefore undoes the first.'
  static override examples = ['<%= config.bin %> config rollback --dry-run', '<%= config.bin %> config rollback']
  static override flags = changeFlags

  override async run(): Promise<void> {
    await runChange(this, { kind: 'rollback' }, (await this.parse(ConfigRollback)).flags)
  }
}
