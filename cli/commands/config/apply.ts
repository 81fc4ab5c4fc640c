/** `dpr config apply`: replaces the services of all nodes. */
import { Args, Command } from '@oclif/core'
import { parseServicesFile } from '../../../node/base/config/services-file.ts'
import { NodeError } from '../../../node/base/errors.ts'
import { changeFlags, runChange } from '../../configuration/command.ts'
import { findOrigin } from '../../configuration/origin.ts'
import { readServicesInput, replaceOrigin } from '../../configuration/services-input.ts'

export default class ConfigApply extends Command {
  static override summary = 'Change the services on all nodes.'
  static override description =
    'Shows the difference, validates it on every node, signs it with the operator key, and waits until it is in ' +
    'force. Nodes that are away catch up when they return. After the first apply, the services in each ' +
    "node's own file are not in force. A file whose version line names outdated services is refused, and the " +
    'line is updated in a file that was applied. The command is safe to interrupt and to repeat.'
  static override examples = [
    '<%= config.bin %> config apply services.yaml --dry-run',
    '<%= config.bin %> config apply services.yaml',
  ]
  static override args = {
    file: Args.string({
      description: 'the services as dpr config show prints them, or - for standard input',
      required: true,
      ignoreStdin: true,
    }),
  }
  static override flags = changeFlags

  override async run(): Promise<void> {
    const { args, flags } = await this.parse(ConfigApply)
    if (args.file === '-' && flags.key === '-') {
      throw new NodeError('E_USAGE', 'the services and the key cannot both come from standard input', {
        remedy: 'put the services in a file',
      })
    }
    const input = await readServicesInput(args.file)
    const services = parseServicesFile(input.text, input.name)
    const origin = findOrigin(input.text)
    // The operator can then edit the same file and apply it again.
    const onApplied = async (next: string): Promise<string | undefined> => {
      if (origin === undefined || origin.text === next || !input.isRegularFile) return undefined
      if (await replaceOrigin(input, origin.text, next)) return undefined
      return `cannot update the version line of ${input.name}; start the next change from dpr config show`
    }
    await runChange(this, { kind: 'apply', services, origin }, flags, onApplied)
  }
}
