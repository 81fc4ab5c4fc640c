/**
 * Reads API credentials from `names.keyFile`. No other source is used: neither environment variables nor a cloud's
 * metadata service. Error messages never quote the file.
 */
import { NodeError } from '../../errors.ts'
import { readKeyFile, type KeyFile } from '../../files/private-file.ts'

const KEY_FILE: Omit<KeyFile, 'name'> = {
  bytesMax: 16_384,
  codes: { missing: 'E_NAMES_KEY', exposed: 'E_NAMES_KEY', invalid: 'E_NAMES_KEY' },
  afterExposure: 'replace the credentials at the provider',
}
const TOKEN = /^[\w-]{20,512}$/u
const AWS_VALUE = /^[\w+/=]{16,8192}$/u

export interface AwsCredentials {
  accessKeyId: string
  secretAccessKey: string
  sessionToken?: string
}

/**
 * Reads a file that has the token alone, or in an assignment as used by certbot (`dns_cloudflare_api_token = …`) or a
 * shell (`CLOUDFLARE_API_TOKEN=…`).
 * @throws NodeError E_NAMES_KEY
 */
export function readCloudflareToken(path: string): string {
  const lines = linesOf(readKeyFile(path, { ...KEY_FILE, name: 'Cloudflare API token' }))
  const assigned = [...assignments(lines)].flatMap(([key, value]) => (key.endsWith('token') ? [value] : []))
  const [token, another] = assigned.length > 0 ? assigned : lines.map(unquoted)
  if (token !== undefined && another === undefined && TOKEN.test(token)) return token
  throw new NodeError('E_NAMES_KEY', `${path} does not contain exactly one Cloudflare API token`, {
    remedy: 'save an API token with the permission Zone, DNS, Edit in the file; a global API key is not supported',
  })
}

/**
 * Reads a file in the format of `~/.aws/credentials`, or with the same keys as shell variables. If there are several
 * profiles, `default` is used.
 * @throws NodeError E_NAMES_KEY
 */
export function readAwsCredentials(path: string): AwsCredentials {
  const profiles = new Map<string, string[]>()
  let profile = 'default'
  for (const line of linesOf(readKeyFile(path, { ...KEY_FILE, name: 'AWS credentials file' }))) {
    const header = /^\[(.*)\]$/u.exec(line)?.[1]
    if (header !== undefined) profile = header.trim()
    else profiles.set(profile, [...(profiles.get(profile) ?? []), line])
  }
  const values = assignments((profiles.size === 1 ? [...profiles.values()][0] : profiles.get('default')) ?? [])
  const accessKeyId = values.get('aws_access_key_id') ?? ''
  const secretAccessKey = values.get('aws_secret_access_key') ?? ''
  const sessionToken = values.get('aws_session_token')
  if (![accessKeyId, secretAccessKey, sessionToken ?? accessKeyId].every((value) => AWS_VALUE.test(value))) {
    throw new NodeError('E_NAMES_KEY', `${path} contains no valid aws_access_key_id and aws_secret_access_key`, {
      remedy: 'save both keys in the format of ~/.aws/credentials, in the only profile or in [default]',
    })
  }
  return { accessKeyId, secretAccessKey, ...(sessionToken !== undefined && { sessionToken }) }
}

/** Returns the lines without comments and surrounding space. */
function linesOf(text: string): string[] {
  return text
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
