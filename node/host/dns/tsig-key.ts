/**
 * Reads the TSIG key that authenticates this cluster to the name server. The file must be accessible only to its owner,
 * and contain the output of BIND's `tsig-keygen` or Knot's `keymgr -t`:
 *
 *     key "dpr" {                        key:
 *       algorithm hmac-sha256;             - id: dpr
 *       secret "…";                          algorithm: hmac-sha256
 *     };                                     secret: …
 */
import { parse } from 'yaml'
import { NodeError } from '../../base/errors.ts'
import { readKeyFile, type KeyFile } from '../files/private-file.ts'
import { escapeInvisible } from '../../base/text.ts'
import { TSIG_ALGORITHMS, type TsigAlgorithm, type TsigKey } from './dns-messages.ts'

const KEY_FILE: KeyFile = {
  name: 'TSIG key',
  bytesMax: 4_096,
  codes: { missing: 'E_NAMES_KEY', exposed: 'E_NAMES_KEY', invalid: 'E_NAMES_KEY' },
  afterExposure: 'replace the key on the name server',
}
const KEY_NAME = /^[\w-]{1,63}(?:\.[\w-]{1,63})*$/u
const NAME_MAX = 253

/** @throws NodeError E_NAMES_KEY, whose message never contains the secret */
export function readTsigKeyFile(path: string): TsigKey {
  const keys = keysIn(readKeyFile(path, KEY_FILE))
  const [key, another] = keys
  if (key === undefined) throw new NodeError('E_NAMES_KEY', `${path} contains no TSIG key`)
  if (another !== undefined) {
    const remedy = `keep only the key for this cluster in ${escapeInvisible(path)}`
    throw new NodeError('E_NAMES_KEY', `${path} contains ${keys.length} TSIG keys`, { remedy })
  }
  const { id = '', algorithm = '', secret = '' } = key
  // This check comes first: after a lost separator, the secret is part of a value that the other errors quote.
  const bytes = Buffer.from(secret, 'base64')
  if (bytes.length === 0 || bytes.toString('base64') !== secret) {
    throw new NodeError('E_NAMES_KEY', `${path}: the key's secret is missing or not valid Base64`)
  }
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
  return { name, algorithm: known, secret: new Uint8Array(bytes) }
}

type WrittenKey = Partial<Record<'id' | 'algorithm' | 'secret', string>>

function keysIn(text: string): WrittenKey[] {
  const blocks = bindKeys(text)
  if (blocks.length > 0) return blocks
  const listed = listedKeys(text)
  return Array.isArray(listed) ? listed.map(writtenKey) : []
}

/** Comments, quoted strings, punctuation and words of BIND's configuration syntax. A quoted string may span lines. */
const BIND_TOKEN = /\/\*[^]*?\*\/|(?:\/\/|#).*|"([^"]*)"|([{};]|[^\s{};"#]+)/gu

function bindKeys(text: string): WrittenKey[] {
  const tokens = [...text.matchAll(BIND_TOKEN)].flatMap(([, quoted, word]) => quoted ?? word ?? [])
  return tokens.flatMap((token, at) => {
    if (token.toLowerCase() !== 'key' || tokens[at + 2] !== '{') return []
    const body = tokens.slice(at + 3, tokens.indexOf('}', at))
    // BIND ignores white space in a secret.
    const valueOf = (word: string): string | undefined => {
      const start = body.findIndex((one, i) => one.toLowerCase() === word && (i === 0 || body[i - 1] === ';'))
      const end = body.indexOf(';', start)
      return start < 0
        ? undefined
        : body
            .slice(start + 1, end < 0 ? undefined : end)
            .join('')
            .replaceAll(/\s/gu, '')
    }
    return [definedOnly({ id: tokens[at + 1], algorithm: valueOf('algorithm'), secret: valueOf('secret') })]
  })
}

/** Returns the `key` list of a Knot configuration. */
function listedKeys(text: string): unknown {
  try {
    // A warning would quote the file.
    const tree: unknown = parse(text, { logLevel: 'error' })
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
