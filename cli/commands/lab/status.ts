/** `dpr lab status`: shows a lab's hosts, their processes and each daemon's view of the cluster. */
import { Command, Flags } from '@oclif/core'
import { nameFlag } from './name-flag.ts'
import { renderLabStatus } from './render-lab.ts'

export default class LabStatus extends Command {
  static override summary = "Show a lab's hosts, their processes and each daemon's view of the cluster."
  static override examples = ['<%= config.bin %> lab status', '<%= config.bin %> lab status --json']
  static override flags = { name: nameFlag, json: Flags.boolean({ summary: 'print the status as JSON' }) }

  override async run(): Promise<void> {
    const { flags } = await this.parse(LabStatus)
    const { labOpen } = await import('../../../lab/up.ts')
    const status = await labOpen(flags.name).statusJson()
    this.log(flags.json ? JSON.stringify(status) : renderLabStatus(status.hosts))
  }
}
