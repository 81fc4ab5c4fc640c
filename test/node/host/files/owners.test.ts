/**
 * Ownership and permission checks of the daemon's files. Changing a file's owner requires root, so some tests run only
 * as root.
 */
import {
  chmodSync,
  chownSync,
  existsSync,
  lchownSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { beforeEach, describe, expect, test } from 'vitest'
import { generateClusterKey } from '../../../../gossip/links/cluster-key.ts'
import type { Config } from '../../../../node/base/config/keys.ts'
import {
  checkOwnership,
  checkParentDirectories,
  ownersOf,
  quarantineUntrustedFiles,
} from '../../../../node/host/files/owners.ts'
import { readClusterKeys } from '../../../../node/features/members/cluster-keys.ts'
import { loadOrCreateIdentity } from '../../../../node/features/members/identity-file.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { scratchDirectory } from '../../../scratch.ts'

const isRoot = process.getuid!() === 0
const OUTSIDER = 4_711

let directory: string
let config: Pick<Config, 'clusterKeyFile' | 'gossip' | 'stateDirectory' | 'runtimeDirectory'>
const at = (name: string): string => join(directory, name)

beforeEach(() => {
  directory = scratchDirectory('owners')
  for (const name of ['state', 'run']) mkdirSync(at(name), { mode: 0o755 })
  writeFileSync(at('key'), generateClusterKey(), { mode: 0o600 })
  const gossip = { port: 7_600, seeds: [], preset: 'lan', otherClusterKeyFiles: [] } as const
  config = { clusterKeyFile: at('key'), gossip, stateDirectory: at('state'), runtimeDirectory: at('run') }
})

function plant(name: string, content = 'planted'): void {
  writeFileSync(at(name), content, { mode: 0o600 })
  chownSync(at(name), OUTSIDER, OUTSIDER)
}

/** Findings about owners and their remedies, without the directory of the test. */
function said(): string[] {
  return checkOwnership(config).map(({ found, remedy }) => `${found}; ${remedy}`.replaceAll(`${directory}/`, ''))
}

describe('a directory', () => {
  test.each([0o700, 0o750, 0o755, 0o711, 0o2755])(
    'with mode %i, as packages and systemd create it, is accepted',
    (mode) => {
      chmodSync(at('state'), mode)
      expect(said()).toEqual([])
    },
  )

  test.each([0o775, 0o770, 0o777, 0o1777, 0o702])(
    'with mode %i is reported, with the command that fixes it',
    (mode) => {
      chmodSync(at('run'), mode)
      const bits = mode.toString(8).padStart(4, '0')
      expect(said()).toEqual([`run has mode ${bits}: other users can replace this node's files in it; chmod go-w run`])
    },
  )

  test('that is missing, or is a symlink to a safe directory as with DynamicUser=, is accepted', () => {
    for (const name of ['state', 'run']) rmSync(at(name), { recursive: true })
    expect(said()).toEqual([])
    mkdirSync(at('private'), { mode: 0o700 })
    symlinkSync(at('private'), at('state'))
    expect(said()).toEqual([])
  })

  test.runIf(isRoot)('owned by another user is reported, with one command that fixes everything (needs root)', () => {
    chownSync(at('state'), OUTSIDER, OUTSIDER)
    chmodSync(at('state'), 0o775)
    expect(said()).toEqual([
      `state belongs to user ${OUTSIDER} and has mode 0775: other users can replace this node's files in it; ` +
        'chown root state && chmod go-w state',
    ])
  })
})

describe.runIf(isRoot)('a file owned by another user (needs root)', () => {
  test('is used if the operator configured it, such as a cluster key copied with scp', () => {
    chownSync(at('key'), OUTSIDER, OUTSIDER)
    expect(readClusterKeys(linuxFiles, config).contents).toHaveLength(1)
    expect(said()).toEqual([`key belongs to user ${OUTSIDER}, who can read and change it; chown root key`])
  })

  test('is quarantined if it is the saved state of Kubernetes', () => {
    plant('state/kubernetes.json')
    quarantineUntrustedFiles(config)
    expect(readdirSync(at('state'))).toEqual(['kubernetes.json.untrusted-1'])
  })

  test('is quarantined regardless of its type, and reported until the operator removes it', () => {
    plant('state/members.json')
    plant('run/host.json')
    writeFileSync(at('run/mine'), 'theirs')
    symlinkSync(at('run/mine'), at('run/drained.json'))
    lchownSync(at('run/drained.json'), OUTSIDER, OUTSIDER)
    mkdirSync(at('run/control.sock'))
    chownSync(at('run/control.sock'), OUTSIDER, OUTSIDER)
    writeFileSync(at('state/settings.json'), 'ours')
    quarantineUntrustedFiles(config)
    expect(readdirSync(at('state')).toSorted()).toEqual(['members.json.untrusted-1', 'settings.json'])
    expect(readdirSync(at('run')).toSorted()).toEqual([
      'control.sock.untrusted-1',
      'drained.json.untrusted-1',
      'host.json.untrusted-1',
      'mine',
    ])
    expect(readFileSync(at('run/mine'), 'utf8')).toBe('theirs')
    expect(said()).toEqual([
      'state contains members.json.untrusted-1: quarantined as damaged or possibly planted by another user; ' +
        'rm -r state/*.untrusted-*; or, to restore a file, stop the daemon and run ' +
        'chown root state/members.json.untrusted-1 && mv state/members.json.untrusted-1 state/members.json',
      expect.stringContaining(
        'run contains control.sock.untrusted-1, drained.json.untrusted-1, host.json.untrusted-1: ',
      ),
    ])
    // The next file that is set aside replaces none.
    plant('state/members.json', 'another')
    quarantineUntrustedFiles(config)
    expect(readFileSync(at('state/members.json.untrusted-1'), 'utf8')).toBe('planted')
    expect(readFileSync(at('state/members.json.untrusted-2'), 'utf8')).toBe('another')
  })

  test('is not used as the identity unless the configuration lists its node id', async () => {
    const key = Uint8Array.of(1, 2, 3)
    const { path } = await loadOrCreateIdentity(linuxFiles, at('state'), async () => key)
    chownSync(path, OUTSIDER, OUTSIDER)
    const other = async (): Promise<Uint8Array> => Uint8Array.of(4)
    const named = await loadOrCreateIdentity(linuxFiles, at('state'), other, (content) => content.length === 3)
    expect(named).toEqual({ key, path, created: false })
    expect(said()).toEqual([expect.stringContaining(`identity.key belongs to user ${OUTSIDER}`)])
    expect(await loadOrCreateIdentity(linuxFiles, at('state'), other)).toEqual({
      key: await other(),
      path,
      created: true,
    })
    expect(new Uint8Array(readFileSync(`${path}.untrusted-1`))).toEqual(key)
  })

  test('is accepted by root if that user runs the daemon', () => {
    for (const name of ['state', 'run', 'key']) chownSync(at(name), OUTSIDER, OUTSIDER)
    plant('state/identity.key')
    expect(checkOwnership(config, ownersOf(config))).toEqual([])
    expect(checkOwnership(config)).toHaveLength(4)
  })
})

describe('a parent directory', () => {
  const MODE = 'has mode 0775: other users can replace a/b/file; chmod go-w'
  const LINK = `link is a symlink owned by user ${OUTSIDER}: other users can replace link/b/file; re-create the symlink: rm link, then ln -s`

  /** Findings about the way to `directory/a/b/file`. */
  function way(path = 'a/b/file'): string[] {
    return checkParentDirectories([at(path)], [0, process.getuid!()]).map(({ found, remedy }) =>
      `${found}; ${remedy}`.replaceAll(`${directory}/`, '').replaceAll(directory, '.'),
    )
  }
  beforeEach(() => {
    mkdirSync(at('a/b'), { recursive: true, mode: 0o755 })
    writeFileSync(at('a/b/file'), '')
  })

  const rows: { name: string; change?: () => void; path?: string; said: string[]; needsRoot?: true }[] = [
    { name: 'that only its owner can write to', said: [] },
    { name: 'that is group-writable', change: () => chmodSync(at('a'), 0o775), said: [`a ${MODE} a`] },
    { name: 'higher up', change: () => chmodSync(directory, 0o775), said: [`. ${MODE} .`] },
    {
      name: "that is sticky like /tmp and holds the daemon's own entry",
      change: () => chmodSync(at('a'), 0o1777),
      said: [],
    },
    {
      name: 'owned by another user, sticky or not',
      change: () => (chownSync(at('a'), OUTSIDER, 0), chmodSync(at('a'), 0o1755)),
      said: [`a belongs to user ${OUTSIDER}: other users can replace a/b/file; chown root a`],
      needsRoot: true,
    },
    {
      name: 'behind a link',
      change: () => (symlinkSync('a/b/../../a', at('link')), chmodSync(at('a'), 0o775)),
      path: 'link/b/file',
      said: [`a ${MODE.replace('a/b', 'link/b')} a`],
    },
    {
      name: "behind another user's symlink in a world-writable directory",
      change() {
        symlinkSync(at('a'), at('link'))
        lchownSync(at('link'), OUTSIDER, 0)
        chmodSync(directory, 0o1777)
      },
      path: 'link/b/file',
      said: [LINK],
      needsRoot: true,
    },
    { name: 'behind a symlink loop', change: () => symlinkSync('link', at('link')), path: 'link/file', said: [] },
    { name: 'that is missing', path: 'none/file', said: [] },
  ]
  test.each(rows.filter(({ needsRoot }) => isRoot || needsRoot !== true))(
    '$name',
    ({ change, path, said: expected }) => {
      change?.()
      expect(way(path)).toEqual(expected)
    },
  )
})

test('an identity symlink is followed only in a directory that other users cannot write to', async () => {
  const key = Uint8Array.of(1, 2, 3)
  writeFileSync(at('elsewhere'), key, { mode: 0o600 })
  symlinkSync(at('elsewhere'), at('state/identity.key'))
  const other = async (): Promise<Uint8Array> => Uint8Array.of(4)
  expect(await loadOrCreateIdentity(linuxFiles, at('state'), other)).toMatchObject({ key, created: false })
  chmodSync(at('state'), 0o775)
  expect(await loadOrCreateIdentity(linuxFiles, at('state'), other)).toMatchObject({
    key: await other(),
    created: true,
  })
  expect(new Uint8Array(readFileSync(at('elsewhere')))).toEqual(key)
  expect(existsSync(at('state/identity.key.untrusted-1'))).toBe(true)
})
