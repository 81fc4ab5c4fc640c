/** Creates and reads the operator's private key. Only commands do that: no daemon opens the file. */
import { createPrivateKey, generateKeyPairSync, type KeyObject } from 'node:crypto'
import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { Flags } from '@oclif/core'
import { configFileOf } from '../node/base/config/config.ts'
import { NodeError, errnoOf } from '../node/base/errors.ts'
import { decodeText } from '../node/base/text.ts'
import { writeFileAtomic } from '../node/host/files/atomic-file.ts'
import { readKeyFile, type KeyFile } from '../node/host/files/private-file.ts'

const KEY_FILE: KeyFile = {
  name: 'private operator key',
  bytesMax: 1_024,
  codes: { missing: 'E_OPERATOR_KEY', exposed: 'E_OPERATOR_KEY', invalid: 'E_OPERATOR_KEY' },
  afterExposure: 'replace the operator key',
}

export const operatorKeyFlag = Flags.string({
  summary: 'file with the operator key, or - for standard input; default: operator.key beside config.yaml',
  helpValue: 'PATH',
  env: 'DPR_OPERATOR_KEY_FILE',
})

export function operatorKeyFileBeside(configFile = configFileOf(process.env)): string {
  return join(dirname(configFile), 'operator.key')
}

/** @param path the value of `operatorKeyFlag` @throws NodeError E_OPERATOR_KEY, which never quotes the key */
export async function readOperatorKey(path = operatorKeyFileBeside()): Promise<KeyObject> {
  if (path !== '-') return parseKey(readKeyFile(path, KEY_FILE), path)
  let bytes = Buffer.alloc(0)
  for await (const chunk of process.stdin) {
    bytes = Buffer.concat([bytes, chunk as Buffer])
    if (bytes.length > KEY_FILE.bytesMax) break
  }
  return parseKey(decodeText(bytes), 'standard input')
}

/** Generates the key if the file is missing, and otherwise reads it. @throws NodeError */
export function ensureOperatorKey(path: string): { key: KeyObject; isNew: boolean } {
  // The key would become the name of a file.
  if (path.includes('PRIVATE KEY-----'))
    throw new NodeError('E_USAGE', '--key takes a path, not a key', { remedy: 'pass the key on stdin with --key -' })
  if (!existsSync(path)) {
    try {
      const key = generateKeyPairSync('ed25519').privateKey
      writeFileAtomic(path, key.export({ type: 'pkcs8', format: 'pem' }), { mode: 0o600, exclusive: true })
      return { key, isNew: true }
    } catch (error) {
      if (errnoOf(error) !== 'E_FILE_EXISTS') throw error
    }
  }
  return { key: parseKey(readKeyFile(path, KEY_FILE), path), isNew: false }
}

/** Ignores the white space that password managers and CI variables add or change. */
function parseKey(text: string, source: string): KeyObject {
  const digits = /BEGINPRIVATEKEY-+([^-]+)-+END/u.exec(text.replaceAll(/[\s\p{Cf}]/gu, ''))?.[1] ?? ''
  try {
    const key = createPrivateKey({ key: Buffer.from(digits, 'base64'), format: 'der', type: 'pkcs8' })
    if (key.asymmetricKeyType === 'ed25519') return key
  } catch {
    // The parser's message does not help the user.
  }
  throw new NodeError(
    'E_OPERATOR_KEY',
    `${source} does not contain an operator key (an unencrypted Ed25519 key in PEM)`,
  )
}
