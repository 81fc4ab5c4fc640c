/** `dpr config reset`: returns every node to the services of its own file. */
import { Command, Flags } from '@oclif/core'
import { changeFlags, runChange } from '../../configuration/command.ts'

export default class ConfigReset extends Command {
  static override summary = 'Return all nodes to the services in their own files.'
  static override description =
    "It is refused if a node's file differs from the services in force, so first copy the " +
    "output of dpr config show into each node's file, and reload."
  static override examples = ['<%= config.bin %> config reset --dry-run', '<%= config.bin %> config reset']
  static override flags = {
    ...changeFlags,
    force: Flags.boolean({ summary: 'reset even if a file differs, a node is away or a service would lose its nodes' }),
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(ConfigReset)
    await runChange(this, { kind: 'reset' }, flags)
  }
}
