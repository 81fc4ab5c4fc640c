/** `dpr lab down`: stops a lab and removes all its resources. */
import { Command } from '@oclif/core'
import { nameFlag } from './name-flag.ts'

export default class LabDown extends Command {
  static override summary = 'Stop a lab and remove all its resources.'
  static override description =
    "Stops the lab's processes and deletes its namespaces and files, even after an interrupted start. Succeeds if " +
    'the lab does not exist.'
  static override examples = ['<%= config.bin %> lab down', '<%= config.bin %> lab down --name big']
  static override flags = { name: nameFlag }

  override async run(): Promise<void> {
    const { flags } = await this.parse(LabDown)
    const { labDown } = await import('../../../lab/up.ts')
    await labDown(flags.name)
    this.logToStderr(`lab ${flags.name} removed`)
  }
}
