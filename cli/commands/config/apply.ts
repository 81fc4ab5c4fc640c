/** `dpr config apply`: replaces the services of all nodes. */
import { createReadStream, statSync } from 'node:fs'
import { Args, Command } from '@oclif/core'
import {
  loadServicesFile,
  parseServicesFile,
  SERVICES_FILE_BYTES_MAX,
} from '../../../node/base/config/services-file.ts'
import { NodeError } from '../../../node/base/errors.ts'
import { decodeText } from '../../../node/base/text.ts'
import { changeFlags, runChange } from '../../configuration/command.ts'

export default class ConfigApply extends Command {
  static override summary = 'Change the services on all nodes.'
  static override description =
    'Shows the difference, validates it on every node, signs it with the operator key, and waits until it is in ' +
    'force. Nodes that are away catch up when they return. After the first apply, the services in each ' +
    "node's own file are not in force. The command is safe to interrupt and to repeat."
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
    await runChange(this, { kind: 'apply', services: await readServices(args.file) }, flags)
  }
}

async function readServices(path: string): Promise<unknown[]> {
  if (path === '-' || path === '/dev/stdin') return readStream(process.stdin, 'standard input')
  // The shell's process substitution.
  if (/^\/dev\/fd\/\d+$/u.test(path) && statSync(path, { throwIfNoEntry: false })?.isFIFO())
    return readStream(createReadStream(path), path)
  return loadServicesFile(path)
}

async function readStream(stream: AsyncIterable<Buffer>, name: string): Promise<unknown[]> {
  const chunks: Buffer[] = []
  let bytes = 0
  for await (const chunk of stream) {
    chunks.push(chunk)
    bytes += chunk.length
    if (bytes > SERVICES_FILE_BYTES_MAX) {
      throw new NodeError('E_CONFIG_INVALID', `${name} is too large (limit ${SERVICES_FILE_BYTES_MAX} bytes)`, {
        remedy: 'use fewer services or shorter lists',
      })
    }
  }
  return parseServicesFile(decodeText(Buffer.concat(chunks)), name)
}
