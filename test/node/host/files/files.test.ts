import { execFileSync } from 'node:child_process'
import {
  chmodSync,
  existsSync,
  mkdirSync,
  readFileSync,
  readdirSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { beforeEach, describe, expect, test } from 'vitest'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { removeHalfWritten } from '../../../../system/files/atomic-file.ts'
import { makeDirectory } from '../../../../node/host/files/directory.ts'
import { loadOrCreateIdentity } from '../../../../node/features/members/identity-file.ts'
import { writeFileAtomic } from '../../../../node/host/files/atomic-file.ts'
import { generateClusterKey } from '../../../../gossip/links/cluster-key.ts'
import { readClusterKeyFile } from '../../../../node/features/members/cluster-keys.ts'
import { scratchDirectory } from '../../../scratch.ts'

let dir: string
beforeEach(() => {
  dir = scratchDirectory('files')
})

function modeOf(path: string): string {
  return (statSync(path).mode & 0o777).toString(8)
}

describe('an atomic write', () => {
  test('replaces the file, sets its mode regardless of the umask, and leaves no temporary file', () => {
    const path = join(dir, 'f')
    writeFileSync(path, 'old')
    const umask = process.umask(0o077)
    try {
      writeFileAtomic(path, 'new', { mode: 0o644 })
    } finally {
      process.umask(umask)
    }
    expect(readFileSync(path, 'utf8')).toBe('new')
    expect(modeOf(path)).toBe('644')
    expect(readdirSync(dir)).toEqual(['f'])
  })

  test('that was killed leaves a temporary file, and cleanup removes only that file', async () => {
    const left = '0123456789ab.tmp'
    const names = ['.tmp', left, `a.${left}`, `b.json.${left}`, 'b.json', 'b.json.mine', `b.json.${left}.mine`]
    for (const name of names) writeFileSync(join(dir, name), '')
    await removeHalfWritten(dir, 'b.json')
    expect(readdirSync(dir).toSorted()).toEqual(names.filter((name) => name !== `b.json.${left}`).toSorted())
    await removeHalfWritten(dir)
    expect(readdirSync(dir).toSorted()).toEqual(
      ['.tmp', left, 'b.json', 'b.json.mine', `b.json.${left}.mine`].toSorted(),
    )
  })

  test('replaces a symbolic link instead of following it', () => {
    const elsewhere = join(dir, 'elsewhere')
    writeFileSync(elsewhere, 'theirs')
    symlinkSync(elsewhere, join(dir, 'f'))
    writeFileAtomic(join(dir, 'f'), 'ours', { mode: 0o600 })
    expect(readFileSync(elsewhere, 'utf8')).toBe('theirs')
  })

  test('in exclusive mode keeps an existing file and throws E_FILE_EXISTS', () => {
    const path = join(dir, 'f')
    writeFileSync(path, 'old')
    expect(() => writeFileAtomic(path, 'new', { mode: 0o600, exclusive: true })).toThrow(
      expect.objectContaining({ code: 'E_FILE_EXISTS', message: `${path} already exists` }),
    )
    expect(readFileSync(path, 'utf8')).toBe('old')
    expect(readdirSync(dir)).toEqual(['f'])
  })

  test('into a missing directory: E_FILE_UNWRITABLE with the reason', () => {
    const path = join(dir, 'no', 'f')
    expect(() => writeFileAtomic(path, '', { mode: 0o600 })).toThrow(
      expect.objectContaining({ code: 'E_FILE_UNWRITABLE', message: `cannot write ${path} (ENOENT)` }),
    )
  })

  test('onto a directory: E_FILE_UNWRITABLE, and no temporary file remains', () => {
    mkdirSync(join(dir, 'd'))
    expect(() => writeFileAtomic(join(dir, 'd'), '', { mode: 0o600 })).toThrow('(EISDIR)')
    expect(readdirSync(dir)).toEqual(['d'])
  })
})

describe('a directory', () => {
  test('is created with its parents', () => {
    makeDirectory(join(dir, 'a', 'b', 'c'), 0o700)
    makeDirectory(join(dir, 'a', 'b', 'c'), 0o700)
    expect(modeOf(join(dir, 'a', 'b'))).toBe('700')
    expect(modeOf(join(dir, 'a', 'b', 'c'))).toBe('700')
  })

  test.each(['/proc/nowhere', '/proc/nowhere/deeper'])(
    '%s: fails immediately and names the directory that cannot be created',
    (path) => {
      expect(() => makeDirectory(path, 0o755)).toThrow('cannot create /proc/nowhere (ENOENT)')
    },
  )

  test('a file that blocks the path is named in the error', () => {
    writeFileSync(join(dir, 'f'), '')
    expect(() => makeDirectory(join(dir, 'f'), 0o755)).toThrow(`cannot create ${join(dir, 'f')} (EEXIST)`)
  })
})

describe('the cluster key file', () => {
  const DIGITS = '0123456789abcdef'.repeat(4)
  const TEXT = `/key/swarm/psk/1.0.0/\n/base16/\n${DIGITS}\n`

  function keyFile(text: string | Uint8Array, mode = 0o600): string {
    const path = join(dir, 'cluster.key')
    writeFileSync(path, text)
    chmodSync(path, mode)
    return path
  }

  test('yields the 32 bytes and the text for the transport', () => {
    const { secret, swarmKey } = readClusterKeyFile(linuxFiles, keyFile(TEXT))
    expect(Buffer.from(secret).toString('hex')).toBe(DIGITS)
    expect(Buffer.from(swarmKey).toString()).toBe(TEXT.trimEnd())
  })

  test.each<[name: string, bytes: Buffer]>([
    ['as Windows saves it', Buffer.from(`\ufeff${TEXT.replaceAll('\n', '\r\n')}`)],
    ['in UTF-16', Buffer.from(`\ufeff${TEXT}`, 'utf16le')],
    ['copied from an email', Buffer.from(`\n  ${TEXT.replaceAll('\n', '\u00a0\n\n')}\u200b`)],
  ])('the same key %s', (_name, bytes) => {
    expect(Buffer.from(readClusterKeyFile(linuxFiles, keyFile(bytes)).secret).toString('hex')).toBe(DIGITS)
  })

  test('a generated key is valid and unique', () => {
    const first = readClusterKeyFile(linuxFiles, keyFile(generateClusterKey()))
    const second = readClusterKeyFile(linuxFiles, keyFile(generateClusterKey()))
    expect(first.secret).toHaveLength(32)
    expect(first.secret).not.toEqual(second.secret)
  })

  test('missing: the error gives the path and how to create a key', () => {
    expect(() => readClusterKeyFile(linuxFiles, join(dir, 'none'))).toThrow(
      expect.objectContaining({
        code: 'E_CLUSTER_KEY_MISSING',
        message: `no cluster key at ${join(dir, 'none')}`,
        remedy: expect.stringContaining('dpr init'),
      }),
    )
  })

  test('unreadable: the error does not suggest a new key', () => {
    const path = join(dir, 'loop')
    symlinkSync(path, path)
    expect(() => readClusterKeyFile(linuxFiles, path)).toThrow(
      expect.objectContaining({
        code: 'E_CLUSTER_KEY_MISSING',
        message: `cannot read the cluster key ${path} (ELOOP)`,
        remedy: 'check the path and the file system',
      }),
    )
  })

  test.each([0o640, 0o604, 0o660, 0o620, 0o666])('mode %i is rejected, with the command that fixes it', (mode) => {
    const path = keyFile(TEXT, mode)
    expect(() => readClusterKeyFile(linuxFiles, path)).toThrow(
      expect.objectContaining({
        code: 'E_CLUSTER_KEY_EXPOSED',
        message: expect.stringContaining(`mode 0${mode.toString(8)}`),
        remedy: expect.stringContaining(`chmod 600 ${path}`),
      }),
    )
  })

  test.each<[name: string, text: string]>([
    ['empty', ''],
    ['of another kind', 'ssh-ed25519 AAAA'],
    ['without its second line', `/key/swarm/psk/1.0.0/\n${DIGITS}\n`],
    ['too short', TEXT.replace('0123', '')],
    ['with a non-hex character', TEXT.replace('abcdef', 'abcdeg')],
    ['with an extra line', `${TEXT}${DIGITS}\n`],
    ['far too long', 'x'.repeat(2_000)],
  ])('a file %s is rejected with its path, without showing the secret', (_name, text) => {
    const path = keyFile(text)
    let error: unknown
    try {
      readClusterKeyFile(linuxFiles, path)
    } catch (thrown) {
      error = thrown
    }
    expect(error).toMatchObject({ code: 'E_CLUSTER_KEY_INVALID', message: expect.stringContaining(path) })
    expect(String(error)).not.toContain(DIGITS.slice(8, 24))
  })
})

test('a cluster key file that is a named pipe is rejected without blocking', () => {
  const path = join(dir, 'cluster.key')
  execFileSync('mkfifo', ['-m', '600', path])
  expect(() => readClusterKeyFile(linuxFiles, path)).toThrow(
    expect.objectContaining({ message: `${path} is not a regular file` }),
  )
})

describe('the identity file', () => {
  const KEY = new Uint8Array([1, 2, 3, 250])
  const generate = async (): Promise<Uint8Array> => KEY
  const never = async (): Promise<Uint8Array> => {
    throw new Error('a key was generated')
  }

  test('is created once, readable only by its owner, and reused afterwards', async () => {
    const state = join(dir, 'state')
    const made = await loadOrCreateIdentity(linuxFiles, state, generate)
    expect(made).toEqual({ key: KEY, path: join(state, 'identity.key'), created: true })
    expect(modeOf(made.path)).toBe('600')
    expect(modeOf(state)).toBe('700')
    expect(await loadOrCreateIdentity(linuxFiles, state, never)).toEqual({ ...made, created: false })
  })

  test.each<[name: string, content: Uint8Array, mode: number, message: string]>([
    ['readable by others', KEY, 0o644, 'has mode 0644'],
    ['empty', new Uint8Array(0), 0o600, 'has 0 bytes'],
    ['too large', new Uint8Array(5_000), 0o600, 'has 5000 bytes'],
  ])('%s: rejected and left unchanged', async (_name, content, mode, message) => {
    const path = join(dir, 'identity.key')
    writeFileSync(path, content)
    chmodSync(path, mode)
    await expect(loadOrCreateIdentity(linuxFiles, dir, never)).rejects.toMatchObject({
      code: 'E_IDENTITY_INVALID',
      message: expect.stringContaining(message),
    })
    expect(new Uint8Array(readFileSync(path))).toEqual(content)
  })

  test('a named pipe is rejected without blocking', async () => {
    execFileSync('mkfifo', ['-m', '600', join(dir, 'identity.key')])
    await expect(loadOrCreateIdentity(linuxFiles, dir, never)).rejects.toMatchObject({ code: 'E_IDENTITY_INVALID' })
  })

  test('a failed key generation leaves no file', async () => {
    await expect(loadOrCreateIdentity(linuxFiles, dir, never)).rejects.toThrow('a key was generated')
    expect(existsSync(join(dir, 'identity.key'))).toBe(false)
  })

  test('a state directory that cannot be created is E_FILE_UNWRITABLE', async () => {
    writeFileSync(join(dir, 'file'), '')
    await expect(loadOrCreateIdentity(linuxFiles, join(dir, 'file', 'state'), generate)).rejects.toMatchObject({
      code: 'E_FILE_UNWRITABLE',
      message: `cannot write ${join(dir, 'file/state/identity.key')} (ENOTDIR)`,
    })
  })
})
