/** TSIG key files as name server tools generate them, and with typical copy-and-paste changes. */
import { chmodSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { readTsigKeyFile } from '../../../../node/host/dns/tsig-key.ts'
import { temporaryDirectory } from '../../../temporary.ts'

const directory = temporaryDirectory('tsig')
const path = join(directory, 'names.key')

const SECRET = 'c2VjcmV0IG9mIHRoZSBuYW1lIHNlcnZlcg=='
const BIND = `key "dpr" {\n\talgorithm hmac-sha256;\n\tsecret "${SECRET}";\n};\n`
const KNOT = `# hmac-sha256:dpr:${SECRET}\nkey:\n  - id: dpr\n    algorithm: hmac-sha256\n    secret: ${SECRET}\n`

function read(text: string, mode = 0o600) {
  writeFileSync(path, text)
  chmodSync(path, mode)
  return readTsigKeyFile(path)
}

describe('a key', () => {
  it.each([
    ['as tsig-keygen prints it', BIND, 'dpr', 'hmac-sha256'],
    ['as keymgr -t prints it', KNOT, 'dpr', 'hmac-sha256'],
    ['on one line', BIND.replaceAll(/\s+/gu, ' '), 'dpr', 'hmac-sha256'],
    ['with comments', `// for dpr\n# and no other\n/* key "old" { } */\n${BIND}`, 'dpr', 'hmac-sha256'],
    [
      'without quotes, in upper case, with trailing dots',
      `key DPR.Example.org. { algorithm HMAC-SHA512; secret ${SECRET}; };`,
      'dpr.example.org',
      'hmac-sha512',
    ],
    ['with a wrapped secret', BIND.replace(SECRET, SECRET.replace(/.{16}/u, '$&\n\t')), 'dpr', 'hmac-sha256'],
    ['with a space in the secret', BIND.replace(SECRET, SECRET.replace(/.{16}/u, '$& ')), 'dpr', 'hmac-sha256'],
    ['with a comment after a value', BIND.replace('256;', '256; # secret from the vault }'), 'dpr', 'hmac-sha256'],
    ['with Windows line endings', BIND.replaceAll('\n', '\r\n'), 'dpr', 'hmac-sha256'],
  ])('%s', (_name, text, name, algorithm) => {
    const key = read(text)
    expect(key).toMatchObject({ name, algorithm })
    expect(Buffer.from(key.secret).toString()).toBe('secret of the name server')
  })

  it.each([
    ['nothing', '', /contains no TSIG key/u],
    ['something else', '/key/swarm/psk/1.0.0/\n/base16/\n00', /contains no TSIG key/u],
    ['two of them', BIND + BIND.replace('dpr', 'other'), /contains 2 TSIG keys/u],
    ['an insecure algorithm', BIND.replace('hmac-sha256', 'hmac-md5'), /the unsupported algorithm hmac-md5/u],
    ['no algorithm', BIND.replace('algorithm hmac-sha256;', ''), /no algorithm/u],
    ['half a secret', BIND.replace('==', '='), /not valid Base64/u],
    ['no secret', BIND.replace(SECRET, ''), /not valid Base64/u],
    ['a lost semicolon', BIND.replace('256;', '256'), /secret is missing/u],
    ['no name', BIND.replace('dpr', ''), /the key name is missing/u],
  ])('is rejected without showing the secret: %s', (_name, text, why) => {
    let error: unknown
    try {
      read(text)
    } catch (thrown) {
      error = thrown
    }
    expect(String(error)).toMatch(why)
    expect(error).toMatchObject({ code: 'E_NAMES_KEY' })
    expect(JSON.stringify(error)).not.toContain(SECRET.slice(0, 12))
  })

  it('is rejected if other users can read it or it is missing', () => {
    expect(() => read(BIND, 0o640)).toThrow(/mode 0640 and is accessible to other users/u)
    rmSync(path)
    expect(() => readTsigKeyFile(path)).toThrow(/no TSIG key at/u)
    expect(() => readTsigKeyFile(directory)).toThrow(/is not a regular file/u)
  })
})
