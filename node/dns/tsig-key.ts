/**
 * Reads the TSIG key that authenticates this cluster to the name server. The file must be accessible only to its owner,
 * and contain the output of BIND's `tsig-keygen` or Knot's `keymgr -t`:
 *
 *     key "dpr" {                        key:
 *       algorithm hmac-sha256;             - id: dpr
 *       secret "…";                          algorithm: hmac-sha256
 *     };                                     secret: …
 */
import { closeSync, constants, fstatSync, openSync, readFileSync } from 'node:fs'
import { parse } from 'yaml'
import { NodeError, errnoOf, remedyForUnreadable } from '../errors.ts'
import { decodeText, escapeInvisible } from '../text.ts'
import { TSIG_ALGORITHMS, type TsigAlgorithm, type TsigKey } from './dns-messages.ts'

const FILE_BYTES_MAX = 4_096
const KEY_NAME = /^[\w-]{1,63}(?:\.[\w-]{1,63})*$/u
const NAME_MAX = 253

/** @throws NodeError E_NAMES_KEY, whose message never contains the secret */
export function readTsigKeyFile(path: string): TsigKey {
  const keys = keysIn(readText(path))
  const [key, another] = keys
  if (key === undefined) throw new NodeError('E_NAMES_KEY', `${path} contains no TSIG key`)
  if (another !== undefined) {
    const remedy = `keep only the key for this cluster in ${escapeInvisible(path)}`
    throw new NodeError('E_NAMES_KEY', `${path} contains ${keys.length} TSIG keys`, { remedy })
  }
  const { id = '', algorithm = '', secret = '' } = key
  const name = id.toLowerCase().replace(/\.$/u, '')
  if (!KEY_NAME.test(name) || name.length > NAME_MAX) {
    throw new NodeError(
      'E_NAMES_KEY',
      `${path}: the key name is ${escapeInvisible(id) || 'missing'}; it must be a valid DNS name`,
    )
  }
  const known = algorithm.toLowerCase().replace(/\.$/u, '')
  if (!isAlgorithm(known)) {
    const remedy = `generate a key with one of these algorithms: ${Object.keys(TSIG_ALGORITHMS).join(', ')}`
    throw new NodeError(
      'E_NAMES_KEY',
      `${path}: the key has ${algorithm === '' ? 'no algorithm' : `the unsupported algorithm ${escapeInvisible(algorithm)}`}`,
      { remedy },
    )
  }
  const bytes = Buffer.from(secret, 'base64')
  if (bytes.length === 0 || bytes.toString('base64') !== secret) {
    throw new NodeError('E_NAMES_KEY', `${path}: the key's secret is not valid Base64`)
  }
  return { name, algorithm: known, secret: new Uint8Array(bytes) }
}

type WrittenKey = Partial<Record<'id' | 'algorithm' | 'secret', string>>

function keysIn(text: string): WrittenKey[] {
  const plain = text.replaceAll(/\/\*[^]*?\*\/|^\s*(?:\/\/|#).*$/gmu, '')
  const blocks = [...plain.matchAll(/\bkey\s+(?:"([^"]*)"|([^\s"{]+))\s*\{([^}]*)\}/gu)]
  if (blocks.length > 0) {
    return blocks.map(([, quoted, bare, body]) => {
      const value = (word: string) => new RegExp(`\\b${word}\\s+"?([^\\s";]+)`, 'u').exec(body!)?.[1]
      return definedOnly({ id: quoted ?? bare, algorithm: value('algorithm'), secret: value('secret') })
    })
  }
  const listed = listedKeys(text)
  return Array.isArray(listed) ? listed.map(writtenKey) : []
}

/** Returns the `key` list of a Knot configuration. */
function listedKeys(text: string): unknown {
  try {
    const tree: unknown = parse(text)
    return typeof tree === 'object' && tree !== null && 'key' in tree ? tree.key : undefined
  } catch {
    return undefined
  }
}

function writtenKey(value: unknown): WrittenKey {
  if (typeof value !== 'object' || value === null) return {}
  const textOf = (name: string) => (value as Record<string, unknown>)[name]
  const [id, algorithm, secret] = ['id', 'algorithm', 'secret']
    .map(textOf)
    .map((one) => (typeof one === 'string' ? one : undefined))
  return definedOnly({ id, algorithm, secret })
}

function definedOnly(key: Record<keyof WrittenKey, string | undefined>): WrittenKey {
  return Object.fromEntries(Object.entries(key).filter(([, value]) => value !== undefined))
}

function isAlgorithm(name: string): name is TsigAlgorithm {
  return Object.hasOwn(TSIG_ALGORITHMS, name)
}

function readText(path: string): string {
  let descriptor: number
  try {
    // Without O_NONBLOCK, opening a named pipe would block the daemon.
    descriptor = openSync(path, constants.O_RDONLY | constants.O_NONBLOCK)
  } catch (error) {
    const errno = errnoOf(error) ?? 'error'
    const what =
      errno === 'ENOENT' ? `no TSIG key at ${escapeInvisible(path)}` : `cannot read the TSIG key ${path} (${errno})`
    throw new NodeError('E_NAMES_KEY', what, { cause: error, ...remedyForUnreadable(errno) })
  }
  try {
    // Check the open descriptor instead of the path, to avoid a race with a file replacement.
    const stats = fstatSync(descriptor)
    if (!stats.isFile()) throw new NodeError('E_NAMES_KEY', `${path} is not a regular file`)
    if ((stats.mode & 0o077) !== 0) {
      const bits = (stats.mode & 0o777).toString(8).padStart(4, '0')
      throw new NodeError('E_NAMES_KEY', `${path} has mode ${bits}: other users can access it`, {
        remedy: `chmod 600 ${path}; if other users may have read it, replace the key on the name server`,
      })
    }
    if (stats.size > FILE_BYTES_MAX)
      throw new NodeError('E_NAMES_KEY', `${path} is too large for a TSIG key (${stats.size} bytes)`)
    return decodeText(readFileSync(descriptor))
  } finally {
    closeSync(descriptor)
  }
}
