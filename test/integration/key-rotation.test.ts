/**
 * Rotates the cluster key of a running cluster, in the three steps from the manual and by command, without losing a
 * node. Also changes the node allowlist. Each of the three daemons has its own key files.
 */
import { copyFileSync, lstatSync, mkdirSync, readFileSync, renameSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { ensureOperatorKey } from '../../cli/operator-key.ts'
import { publicKeyOf } from '../../node/features/configuration/operator-key.ts'
import { newClusterKey } from '../../lab/files.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import {
  untilConverged,
  dprJson,
  logLines,
  seen,
  startedNode,
  startNode,
  stopNode,
  writeConfig,
  type TestDaemon,
} from './hosts.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'

const NAME = `keys${process.pid}`
const HOSTS = ['h1', 'h2', 'h3'] as const
const directory = temporaryDirectory('keys')
const OPERATOR_KEY = join(directory, 'operator.key')
const daemons = new Map<string, TestDaemon>()
let lab: Lab
let old: string
let next: string

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 3, daemons: false, servers: false })
  for (const key of ['old', 'next']) writeFileSync(join(directory, key), newClusterKey(), { mode: 0o600 })
  for (const host of HOSTS) {
    mkdirSync(join(directory, host))
    copyFileSync(join(directory, 'old'), keyFile(host, 'cluster.key'))
    configure(host)
    daemons.set(host, startNode(lab, host, { config: configFile(host) }))
  }
  await untilConverged(lab, HOSTS)
  old = (await lab.status('h1')).keys[0]!.fingerprint
})
afterAll(() => labDown(NAME))

function keyFile(host: string, name: string): string {
  return join(directory, host, name)
}

function configFile(host: string): string {
  return join(directory, host, 'config.yaml')
}

function configure(host: string, gossip: Readonly<Record<string, unknown>> = {}): void {
  const seeds = HOSTS.filter((other) => other !== host).map((other) => `${lab.host(other).address}:7600`)
  writeConfig(lab, host, configFile(host), {
    clusterKeyFile: keyFile(host, 'cluster.key'),
    operatorKeys: [publicKeyOf(ensureOperatorKey(OPERATOR_KEY).key)],
    gossip: { port: 7_600, seeds, ...gossip },
  })
}

/** Sends SIGHUP and returns what the log says about it. */
async function reload(host: string) {
  const since = logLines(lab, host).length
  daemons.get(host)!.kill('SIGHUP')
  const told = await eventually(
    `reload of ${host}`,
    () =>
      logLines(lab, host)
        .slice(since)
        .find(({ event }) => event?.startsWith('reload')),
    (line) => line !== undefined,
  )
  return told!
}

async function fingerprints(host: string): Promise<string[]> {
  return (await lab.status(host)).keys.map(({ fingerprint }) => fingerprint)
}

/** Checks that nobody died, left or was refused since. */
function expectCalm(since: ReadonlyMap<string, number>): void {
  for (const host of HOSTS) {
    const lines = logLines(lab, host).slice(since.get(host))
    expect(
      lines.filter(({ event, status }) => event === 'stranger' || status === 'dead' || status === 'left'),
      host,
    ).toEqual([])
  }
}

function now(): Map<string, number> {
  return new Map(HOSTS.map((host) => [host, logLines(lab, host).length]))
}

/** Waits until redirected packets pass between all hosts. */
async function pathsAreOpen(): Promise<void> {
  for (const host of HOSTS) {
    await eventually(
      `paths of ${host}`,
      async () => (await lab.status(host)).paths,
      (paths) => paths.length === HOSTS.length - 1 && paths.every(({ open }) => open),
    )
  }
}

describe('cluster key rotation without downtime', () => {
  it('all nodes accept the new key, then use it, then drop the old key', async () => {
    const since = now()
    for (const host of HOSTS) {
      copyFileSync(join(directory, 'next'), keyFile(host, 'cluster.key.new'))
      configure(host, { otherClusterKeyFiles: [keyFile(host, 'cluster.key.new')] })
      expect(await reload(host)).toMatchObject({ level: 'info', event: 'reloaded', needRestart: [] })
    }
    next = (await fingerprints('h1'))[1]!
    expect(next).not.toBe(old)
    for (const host of HOSTS) expect(await fingerprints(host)).toEqual([old, next])

    for (const host of HOSTS) {
      copyFileSync(join(directory, 'next'), keyFile(host, 'cluster.key'))
      copyFileSync(join(directory, 'old'), keyFile(host, 'cluster.key.new'))
      expect(await reload(host)).toMatchObject({ event: 'reloaded', keys: [next, old] })
    }
    await untilConverged(lab, HOSTS)
    // A node that starts anew in between joins whatever the others have got to.
    expect(await stopNode(daemons.get('h3')!)).toEqual({ code: 0, signal: null })
    daemons.set('h3', await startedNode(lab, 'h3', { config: configFile('h3') }))
    await untilConverged(lab, HOSTS)
    await pathsAreOpen()
    const after = now()

    for (const host of HOSTS) {
      configure(host)
      expect(await reload(host)).toMatchObject({ event: 'reloaded', keys: [next] })
    }
    await untilConverged(lab, HOSTS)
    for (const host of HOSTS) {
      const key = await eventually(
        `links of ${host}`,
        async () => (await lab.status(host)).keys,
        (keys) => keys[0]!.links >= 2,
      )
      expect(key).toMatchObject([{ fingerprint: next }])
    }
    // The paths are open also between nodes that started with different keys.
    await pathsAreOpen()
    expectCalm(after)
    since.set('h3', after.get('h3')!)
    const deaths = HOSTS.flatMap((host) =>
      logLines(lab, host)
        .slice(since.get(host))
        .filter(({ status }) => status === 'dead'),
    )
    expect(deaths).toEqual([])
  })

  it('keeps the hash key through a restart', async () => {
    expect((await lab.status('h1')).hashKey).toBe(old)
    expect((await lab.status('h3')).hashKey).toBe(old)
  })

  it('a node that still has the old key is rejected', async () => {
    expect(await stopNode(daemons.get('h3')!)).toEqual({ code: 0, signal: null })
    copyFileSync(join(directory, 'old'), keyFile('h3', 'cluster.key'))
    const refused = startNode(lab, 'h3', { config: configFile('h3') })
    expect(await refused.ended).toEqual({ code: 16, signal: null })
    copyFileSync(join(directory, 'next'), keyFile('h3', 'cluster.key'))
    daemons.set('h3', await startedNode(lab, 'h3', { config: configFile('h3') }))
    await untilConverged(lab, HOSTS)
  })
})

describe('an invalid reload changes nothing', () => {
  const rows: { name: string; spoil: () => void; says: string }[] = [
    {
      name: 'an invalid key',
      spoil: () => writeFileSync(keyFile('h1', 'cluster.key'), 'open sesame\n', { mode: 0o600 }),
      says: 'E_CLUSTER_KEY_INVALID',
    },
    {
      name: 'a missing key file',
      spoil: () => configure('h1', { otherClusterKeyFiles: [keyFile('h1', 'nowhere')] }),
      says: 'E_CLUSTER_KEY_MISSING',
    },
    {
      name: 'an invalid configuration',
      spoil: () => configure('h1', { allow: ['h2'] }),
      says: 'E_CONFIG_INVALID',
    },
  ]
  it.each(rows)('$name', async ({ spoil, says }) => {
    const before = await lab.status('h1')
    spoil()
    expect(await reload('h1')).toMatchObject({
      level: 'error',
      event: 'reload-failed',
      reason: expect.stringContaining(says),
    })
    const { keys, allowed } = await lab.status('h1')
    expect(keys.map(({ fingerprint }) => fingerprint)).toEqual(before.keys.map(({ fingerprint }) => fingerprint))
    expect(allowed).toBe(null)
    copyFileSync(join(directory, 'next'), keyFile('h1', 'cluster.key'))
    configure('h1')
    expect(await reload('h1')).toMatchObject({ event: 'reloaded' })
    await untilConverged(lab, HOSTS)
  })

  it('lists the configuration keys that need a restart', async () => {
    configure('h1', { port: 7_601 })
    expect(await reload('h1')).toMatchObject({ event: 'reloaded', needRestart: ['gossip.port'] })
    configure('h1')
    await reload('h1')
  })
})

describe('the node allowlist', () => {
  it('excludes a node immediately even though it has the cluster key, and readmits it later', async () => {
    const ids = await Promise.all(['h1', 'h2'].map(async (host) => (await lab.status(host)).id))
    for (const host of ['h1', 'h2']) {
      configure(host, { allow: ids })
      expect(await reload(host)).toMatchObject({ event: 'reloaded', allowed: 2 })
    }
    for (const host of ['h1', 'h2']) {
      await eventually(
        `h3 as seen by ${host}`,
        () => seen(lab, host, 'h3'),
        (status) => status !== 'alive' && status !== 'suspect',
      )
    }
    expect(await seen(lab, 'h1', 'h2')).toBe('alive')
    await eventually(
      'a line about h3',
      () => logLines(lab, 'h1').filter(({ event }) => event === 'stranger').length,
      (n) => n > 0,
    )
    for (const host of ['h1', 'h2']) {
      configure(host)
      expect(await reload(host)).toMatchObject({ event: 'reloaded', allowed: null })
    }
    await untilConverged(lab, HOSTS)
  })
})

describe('dpr config rotate-cluster-key', { tags: 'long' }, () => {
  it('replaces the key files, also behind a symlink, and logs no key', async () => {
    renameSync(keyFile('h2', 'cluster.key'), keyFile('h2', 'target'))
    symlinkSync('target', keyFile('h2', 'cluster.key'))
    const since = now()
    const command = ['config', 'rotate-cluster-key', '--yes', '--key', OPERATOR_KEY]
    const { oldKey, newKey } = await dprJson<{ oldKey: string; newKey: string }>(lab, 'h1', ...command)
    expect(oldKey).toBe(next)
    await untilConverged(lab, HOSTS)
    await pathsAreOpen()
    expectCalm(since)
    const text = readFileSync(keyFile('h2', 'target'), 'utf8')
    expect(lstatSync(keyFile('h2', 'cluster.key')).isSymbolicLink()).toBe(true)
    for (const host of HOSTS) {
      expect(await lab.status(host)).toMatchObject({ keys: [{ fingerprint: newKey }], hashKey: old })
      expect(readFileSync(keyFile(host, 'cluster.key'), 'utf8')).toBe(text)
      expect(JSON.stringify(logLines(lab, host))).not.toContain(text.split('\n')[2])
    }
  })
})
