/** API credential files as people save them. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { CLOUDFLARE_TOKEN } from '../../../../node/host/dns/api.ts'
import { readAwsCredentials, readToken } from '../../../../node/host/provider-api/credentials.ts'
import { temporaryDirectory } from '../../../temporary.ts'

const path = join(temporaryDirectory('credentials'), 'names.key')
const SECRET = 'secret-0123456789_abcdefghij'
const AWS = { accessKeyId: 'AKIAEXAMPLE0123456789', secretAccessKey: 'secret/0123456789+abcdefghij' }
const PROFILE = `aws_access_key_id = ${AWS.accessKeyId}\naws_secret_access_key=${AWS.secretAccessKey}\n`

const readCloudflareToken = (file: string) => readToken(file, CLOUDFLARE_TOKEN)
const readAws = (file: string) => readAwsCredentials(file, 'E_NAMES_KEY')

function saved(content: string | Buffer): string {
  writeFileSync(path, content, { mode: 0o600 })
  return path
}

it.each([
  ['alone', SECRET],
  ['with a byte order mark and Windows line endings', `\uFEFF${SECRET}\r\n`],
  ['in UTF-16', Buffer.from(`\uFEFF${SECRET}\r\n`, 'utf16le')],
  ["in certbot's format", `# for DPR\ndns_cloudflare_api_token = ${SECRET} # until June\n`],
  ['as a shell variable', `export CLOUDFLARE_API_TOKEN="${SECRET}"\nCLOUDFLARE_ZONE=example.org\n`],
])('reads a Cloudflare token %s', (_name, content) => {
  expect(readCloudflareToken(saved(content))).toBe(SECRET)
})

it.each([
  ['the only profile', `[dpr]\n${PROFILE}`],
  ['the default profile', `[other]\n${PROFILE.replaceAll('0', '1')}\n[default]\r\n; for DPR\r\n${PROFILE}`],
  ['shell variables', `export AWS_ACCESS_KEY_ID=${AWS.accessKeyId}\nAWS_SECRET_ACCESS_KEY='${AWS.secretAccessKey}'`],
])('reads AWS credentials from %s', (_name, content) => {
  expect(readAws(saved(content))).toEqual(AWS)
})

it.each([
  ['no token', readCloudflareToken, ''],
  ['two tokens', readCloudflareToken, `${SECRET}\n${SECRET}`],
  ['a global API key', readCloudflareToken, `dns_cloudflare_email = a@example.org\ndns_cloudflare_api_key = ${SECRET}`],
  ['a header', readCloudflareToken, `Bearer ${SECRET}`],
  ['no secret key', readAws, PROFILE.split('\n')[0]!],
  ['two profiles without a default', readAws, `[a]\n${PROFILE}[b]\n${PROFILE}`],
])('rejects %s without quoting the file', (_name, read, content) => {
  expect(() => read(saved(content))).toThrow(/^(?!.*0123456789).*names\.key (?:does not contain|contains no)/u)
})
