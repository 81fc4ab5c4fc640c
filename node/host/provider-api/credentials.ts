/** Reads API credentials from a key file. Error messages never quote the file. */
import { NodeError } from '../../base/errors.ts'
import { readKeyFile } from '../files/private-file.ts'

const KEY_FILE_BYTES_MAX = 16_384
const TOKEN = /^[\w-]{20,512}$/u
const AWS_VALUE = /^[\w+/=]{16,8192}$/u

/** E_NAMES_KEY for `names.keyFile`, E_PROVIDER_KEY for `floatingIps.keyFile`. */
type KeyErrorCode = 'E_NAMES_KEY' | 'E_PROVIDER_KEY'

export interface TokenKind {
  /** Name in error messages, such as "Cloudflare API token". */
  name: string
  code: KeyErrorCode
  /** Remedy for a file without a token. */
  remedy: string
}

export interface CredentialSettings {
  keyFile: string
  credentials?: 'key-file' | 'instance-role' | undefined
}

export interface AwsCredentials {
  accessKeyId: string
  secretAccessKey: string
  sessionToken?: string
}

/**
 * Reads a file that has the token alone, or in an assignment as used by certbot (`dns_cloudflare_api_token = …`) or a
 * shell (`CLOUDFLARE_API_TOKEN=…`).
 * @throws NodeError with the given code
 */
export function readToken(path: string, { name, code, remedy }: TokenKind): string {
  const lines = readLines(path, name, code)
  const assigned = [...assignments(lines)].flatMap(([key, value]) => (key.endsWith('token') ? [value] : []))
  const [token, another] = assigned.length > 0 ? assigned : lines.map(unquoted)
  if (token !== undefined && another === undefined && TOKEN.test(token)) return token
  throw new NodeError(code, `${path} does not contain exactly one ${name}`, { remedy })
}

/**
 * Reads a file in the format of `~/.aws/credentials`, or with the same keys as shell variables. If there are several
 * profiles, `default` is used.
 * @throws NodeError with the given code
 */
export function readAwsCredentials(path: string, code: KeyErrorCode): AwsCredentials {
  const profiles = new Map<string, string[]>()
  let profile = 'default'
  for (const line of readLines(path, 'AWS credentials file', code)) {
    const header = /^\[(.*)\]$/u.exec(line)?.[1]
    if (header !== undefined) profile = header.trim()
    else profiles.getOrInsert(profile, []).push(line)
  }
  const values = assignments((profiles.size === 1 ? [...profiles.values()][0] : profiles.get('default')) ?? [])
  const accessKeyId = values.get('aws_access_key_id') ?? ''
  const secretAccessKey = values.get('aws_secret_access_key') ?? ''
  const sessionToken = values.get('aws_session_token')
  if (![accessKeyId, secretAccessKey, sessionToken ?? accessKeyId].every((value) => AWS_VALUE.test(value))) {
    throw new NodeError(code, `${path} contains no valid aws_access_key_id and aws_secret_access_key`, {
      remedy: 'save both keys in the format of ~/.aws/credentials, in the only profile or in [default]',
    })
  }
  return { accessKeyId, secretAccessKey, ...(sessionToken !== undefined && { sessionToken }) }
}

/** Returns the lines without comments and surrounding space. */
function readLines(path: string, name: string, code: KeyErrorCode): string[] {
  const codes = { missing: code, exposed: code, invalid: code }
  const afterExposure = 'replace the credentials at the provider'
  return readKeyFile(path, { name, bytesMax: KEY_FILE_BYTES_MAX, codes, afterExposure })
    .split(/[\r\n]+/u)
    .map((line) => line.replace(/(?:^|\s)[#;].*/u, '').trim())
    .filter((line) => line !== '')
}

/** Returns the values of `key = value` lines, by lower-case key. */
function assignments(lines: readonly string[]): Map<string, string> {
  return new Map(
    lines.flatMap((line) => {
      const [, key, value = ''] = /^(?:export\s+)?(\w+)\s*=\s*(.*)$/u.exec(line) ?? []
      return key === undefined ? [] : [[key.toLowerCase(), unquoted(value)]]
    }),
  )
}

function unquoted(text: string): string {
  return text.replace(/^(["'])(.*)\1$/u, '$2')
}
