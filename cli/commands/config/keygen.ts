/** `dpr config keygen`: creates an operator key for a cluster that has none or has lost it, and prints the public key. */
import { Command, Flags } from '@oclif/core'
import { publicKeyOf } from '../../../node/features/configuration/operator-key.ts'
import { ensureOperatorKey, operatorKeyFileBeside, operatorKeyFlag, readOperatorKey } from '../../operator-key.ts'
import { jsonText } from '../../output.ts'

export default class ConfigKeygen extends Command {
  static override summary = 'Create an operator key, and print its public key.'
  static override description =
    'An existing key is kept, so the command also shows its public key. It needs no daemon and changes no ' +
    'configuration: a node trusts the key only after you add the public key to operatorKeys and reload.'
  static override examples = ['<%= config.bin %> config keygen', '<%= config.bin %> config keygen --key ~/shop.key']
  static override flags = { key: operatorKeyFlag, json: Flags.boolean({ summary: 'print JSON' }) }

  override async run(): Promise<void> {
    const { flags } = await this.parse(ConfigKeygen)
    const file = flags.key ?? operatorKeyFileBeside()
    const { key, isNew } = file === '-' ? { key: await readOperatorKey(file), isNew: false } : ensureOperatorKey(file)
    const publicKey = publicKeyOf(key)
    if (flags.json) return this.log(jsonText({ file, created: isNew, publicKey }))
    this.log(publicKey)
    if (file !== '-') this.logToStderr(isNew ? `${file} written: keep it secret, and back it up` : `${file} kept`)
    this.logToStderr(`To trust this key, set this on every node and reload:\n  operatorKeys: ["${publicKey}"]`)
  }
}
