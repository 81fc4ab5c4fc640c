/** `dpr config check`: validates a configuration file or a services file before it is deployed. */
import { Args, Command, Flags } from '@oclif/core'
import { validateNamedFile } from '../../../node/interfaces/doctor/config-file.ts'
import { NodeError } from '../../../node/base/errors.ts'
import { escapeInvisible } from '../../../node/base/text.ts'
import { jsonText } from '../../output.ts'

export default class ConfigCheck extends Command {
  static override summary = 'Validate a configuration file or a services file.'
  static override description =
    'Validates the file, and the keys and certificates that it references if the current user can read them. Needs ' +
    'no daemon and changes nothing. Exits with 0 if the file is valid, otherwise with 4. To check the host, use ' +
    'dpr doctor.'
  static override examples = [
    '<%= config.bin %> config check',
    '<%= config.bin %> config check services.yaml',
    '<%= config.bin %> config check ./h1.yaml && install -m 644 ./h1.yaml /etc/dpr/config.yaml',
  ]
  static override args = {
    file: Args.string({
      description: 'configuration file or services file; default: DPR_CONFIG, then /etc/dpr/config.yaml',
    }),
  }
  static override flags = {
    config: Flags.string({ summary: 'the same as FILE', helpValue: 'PATH' }),
    pid: Flags.integer({
      summary: 'check whether this version would start in place of that running daemon',
      helpValue: 'PID',
      min: 1,
    }),
    json: Flags.boolean({ summary: 'print the result as JSON' }),
  }

  override async run(): Promise<void> {
    const { args, flags } = await this.parse(ConfigCheck)
    if (args.file !== undefined && flags.config !== undefined)
      throw new NodeError('E_USAGE', 'two files are given', { remedy: 'omit the argument or --config' })
    const named = args.file ?? flags.config
    if (flags.pid !== undefined && named !== undefined)
      throw new NodeError('E_USAGE', "--pid checks the daemon's own file", { remedy: 'omit the file or --pid' })
    const verdict =
      flags.pid === undefined
        ? validateNamedFile(named, process.env)
        : await (await import('../../restart-check.ts')).checkRestart(flags.pid)
    const { file, valid, problems, notes } = verdict
    if (flags.json) this.log(jsonText(verdict))
    else if (valid) this.log([`${file} is valid`, ...notes].map(escapeInvisible).join('\n'))
    if (!valid) throw new NodeError('E_CONFIG_INVALID', `${file} is invalid`, { problems })
  }
}
