/** The procedure of `dpr config apply`, `rollback` and `reset` against whole daemons in virtual time. */
import { describe, expect, test } from 'vitest'
import type { Change } from '../../cli/configuration/change.ts'
import { findOrigin, originText } from '../../cli/configuration/origin.ts'
import { readConfig } from '../../cli/configuration/progress.ts'
import { parseServicesFile } from '../../node/base/config/services-file.ts'
import { someOf } from '../../node/base/format.ts'
import { publicKeyOf } from '../../node/features/configuration/operator-key.ts'
import { run, type Options } from './changes.ts'
import { TOO_OLD } from '../node/members.ts'
import { inCluster, type Cluster } from './cluster.ts'
import { applyOn, keyOf, marked, markOn, OPERATOR, storedOn, TRUST, untilMark } from './documents.ts'
import { withScriptedPeer } from './scripted-peer.ts'

const TWO = { nodes: 2, config: TRUST }
const ROLLBACK = { kind: 'rollback' } as const
const RESET = { kind: 'reset' } as const
const OTHER = keyOf('other')

const canonical = (mark: number) => parseServicesFile(JSON.stringify(marked(mark)), 'test')
const marks = (c: Cluster) => Promise.all(c.running.map((name) => markOn(c, name)))
const versions = (c: Cluster) => c.names.map((name) => storedOn(c, name)?.version)

test('a change is in force when the command returns, is idempotent, and can be rolled back', () =>
  inCluster(TWO, async (c) => {
    expect(await run(c, ROLLBACK)).toMatch(/nothing to roll back/u)
    expect(await run(c, 1, { dryRun: true, key: async () => undefined })).toMatchObject({
      changed: true,
      version: null,
    })
    expect(versions(c)).toEqual([undefined, undefined])
    expect(await run(c, 1)).toMatchObject({ changed: true, version: 1, warnings: [] })
    expect(await marks(c)).toEqual([1, 1])
    expect(await run(c, 1, { on: 'h2' })).toMatchObject({ changed: false, version: 1 })
    await c.reload('h2', { services: marked(1) })
    for (const mark of [0, 1]) {
      await run(c, ROLLBACK, { on: 'h2' })
      expect(await marks(c)).toEqual([mark, mark])
    }
  }))

/** Saves the output of `dpr config show` on h1. @returns a function that makes a change from the edited copy */
async function copyOn(c: Cluster): Promise<(mark: number) => Change> {
  const { config, current } = await readConfig(c.node('h1').daemon!)
  const origin = findOrigin(originText({ services: current?.services ?? config.fileServices, current }))
  return (mark) => ({ kind: 'apply', services: canonical(mark), origin })
}

describe('a copy of dpr config show', { tags: 'long' }, () => {
  test('is refused after another change, unless it changes nothing', () =>
    inCluster(TWO, async (c) => {
      const ofFile = await copyOn(c)
      expect(await run(c, ofFile(1))).toMatchObject({ version: 1 })
      expect(await run(c, ofFile(2))).toMatch(/E_APPLY_STALE: .*of a configuration file, but version 1 /u)
      const ofFirst = await copyOn(c)
      // The command runs before h1 has this version.
      await applyOn(c, 'h2', canonical(3))
      for (const dryRun of [false, true])
        expect(await run(c, ofFirst(2), { dryRun })).toMatch(/E_APPLY_STALE: .*version 2 \(applied on h2/u)
      expect(await run(c, ofFirst(3))).toMatchObject({ changed: false, version: 2 })
      expect(await marks(c)).toEqual([3, 3])
      expect(await run(c, 2)).toMatchObject({ version: 3 })
    }))

  test('stays valid when the first apply publishes the same services', () =>
    inCluster(TWO, async (c) => {
      await c.reload('h1', { services: [{ check: { fall: 3, type: 'tcp' }, ...(marked(1)[0] as object) }] })
      const copy = await copyOn(c)
      await run(c, (await readConfig(c.node('h1').daemon!)).config.fileServices)
      expect(await run(c, copy(2))).toMatchObject({ version: 2 })
    }))
})

describe('dpr config apply', { tags: 'long' }, () => {
  test.each<[string, (c: Cluster) => unknown, RegExp]>([
    ['has a full disk', (c) => (c.node('h2').isDiskFull = true), /E_APPLY_REFUSED: h2: cannot store/u],
    ['lacks a named check', (c) => c.reload('h2', { checks: {} }), /E_APPLY_REFUSED: h2: .*mine/u],
    [
      'trusts another key',
      (c) => c.reload('h2', { operatorKeys: [publicKeyOf(OTHER)] }),
      new RegExp(`E_OPERATOR_KEY: h2: .*operatorKeys: \\[${publicKeyOf(OPERATOR)}\\]`, 'u'),
    ],
  ])('changes nothing if a peer %s, unless it is skipped', (_, fault, error) =>
    inCluster({ nodes: 2, config: { ...TRUST, checks: { mine: { type: 'tcp' } } } }, async (c) => {
      const services = [{ name: 'web', protocol: 'tcp', port: 80, check: { use: 'mine' } }]
      await fault(c)
      expect(await run(c, services)).toMatch(error)
      expect(await run(c, services, { skip: ['h1'] })).toMatch(/E_USAGE/u)
      expect(versions(c)).toEqual([undefined, undefined])
      expect(await run(c, services, { skip: ['h2'] })).toMatchObject({ version: 1, away: ['h2'] })
    }),
  )

  test.each(['powerOff', 'crash', 'terminate', 'stall', 'isolate'] as const)(
    'names one of two nodes just after %s',
    (fault) =>
      inCluster(TWO, async (c) => {
        const end = c[fault]('h2')
        if (fault === 'terminate') await c.within(5_000, () => !c.running.includes('h2'))
        const startMs = c.nowMs
        // The transition that follows also waits for the failure detector.
        const publish: Options['publish'] = (send) => (expect(c.nowMs - startMs).toBeLessThan(2_000), send())
        expect(await run(c, 1, { publish })).toMatchObject({ version: 1, away: ['h2'] })
        expect(c.nowMs - startMs).toBeLessThan(3_500)
        expect(await markOn(c, 'h1')).toBe(1)
        end()
        await untilMark(c, 30_000, 1, [...c.names])
      }),
  )

  test('is not refused at any moment of the restart of a peer', () =>
    inCluster(TWO, async (c) => {
      c.terminate('h2')()
      const seen = await c.watch(6_000, async () => {
        const result = await run(c, 1, { dryRun: true })
        return typeof result === 'string' ? result : result.nodes[1]!.state
      })
      expect(seen).toEqual(['validated', 'away', 'validated'])
    }))

  test('is refused next to a peer that is too old, unless that peer is down', () =>
    withScriptedPeer(TWO, async (c, peer) => {
      peer.advertise(TOO_OLD)
      await c.pass(1_000)
      expect(await run(c, 1)).toMatch(/E_APPLY_REFUSED: h2: too old/u)
      c.isolate('h2')
      await c.pass(10_000)
      expect(await run(c, 1)).toMatchObject({ nodes: [{ name: 'h1' }, { name: 'h2', state: 'away' }] })
    }))

  test.each(['h1', 'h2'])('reports the loser of a concurrent change on %s', (on) =>
    inCluster(TWO, async (c) => {
      const results = await Promise.all([run(c, 1), run(c, 2, { on })])
      const winner = results.findIndex((result) => typeof result !== 'string')
      expect(results[1 - winner]).toMatch(new RegExp(`E_APPLY_CONFLICT.*applied on ${['h1', on][winner]}`, 'u'))
      expect(await marks(c)).toEqual([winner + 1, winner + 1])
      expect(await Promise.all([run(c, 3), run(c, 3, { on })])).toMatchObject([{ version: 2 }, { version: 2 }])
    }),
  )

  test('fails if a later change replaces it before the nodes have confirmed it', () =>
    inCluster(TWO, async (c) => {
      const followedBy = (mark: number): Options => ({
        publish: (send) => send().then(() => applyOn(c, 'h1', canonical(mark))),
      })
      expect(await run(c, 1, followedBy(2))).toMatch(/E_APPLY_CONFLICT: .*replaced by a later change: version 2/u)
      expect(await run(c, 3, followedBy(3))).toMatchObject({ version: 4 })
    }))

  test('builds on the newest version of a peer', () =>
    inCluster(TWO, async (c) => {
      await applyOn(c, 'h2', marked(1))
      expect(await run(c, 2)).toMatchObject({ version: 2 })
      expect(storedOn(c, 'h2')!.previous).toEqual(marked(1))
    }))

  test('does not confirm a node whose disk fills up after the validation', () =>
    inCluster(TWO, async (c) => {
      const publish: Options['publish'] = (send) => ((c.node('h2').isDiskFull = true), send())
      const nodes = [{ state: 'in-force' }, { state: 'pending', why: 'in force, but not stored' }]
      expect(await run(c, 1, { publish, timeoutMs: 3_000 })).toMatchObject({ changed: true, nodes })
      expect(await run(c, 1, { timeoutMs: 0 })).toMatchObject({ changed: false, nodes })
    }))

  test('survives a restart of the local daemon, and claims nothing without the daemon', () =>
    inCluster(TWO, async (c) => {
      expect(await run(c, 1, { publish: (send) => send().then(() => c.crash('h1')()) })).toMatchObject({ version: 1 })
      expect(await markOn(c, 'h1')).toBe(1)
      expect(await run(c, 2, { publish: (send) => (c.crash('h1'), send()) })).toMatch(/E_APPLY_UNCONFIRMED.*unknown/u)
    }))

  test('names files that differ, keeps their lists unless forced, and a rollback returns to them', () =>
    inCluster(TWO, async (c) => {
      await c.reload('h2', { services: marked(5) })
      expect(await run(c, 1)).toMatch(/E_APPLY_REFUSED: h2: the access lists of web /u)
      const warnings = [expect.stringMatching(/^h2: .*web \(deny\)/u)]
      expect(await run(c, 6, { dryRun: true })).toMatchObject({ warnings })
      expect(await run(c, 1, { force: true })).toMatchObject({ warnings })
      expect(await run(c, ROLLBACK)).toMatchObject({ source: 'files' })
      expect(await marks(c)).toEqual([0, 5])
    }))

  test('warns about unknown nodes and missing servers', () =>
    inCluster(TWO, async (c) => {
      const services = [...marked(1), { name: 'new', protocol: 'tcp', port: 81, nodes: ['h2', 'h9'] }]
      const warnings = ['no node matches h9 in nodes or backups', 'no healthy server yet for new; see dpr services']
      expect(await run(c, services)).toMatchObject({ warnings })
    }))

  test('warns about a VIP that no node publishes, and about the gossip port', () =>
    inCluster(TWO, async (c) => {
      const dryRun = (service: object) =>
        run(c, [...marked(1), { name: 'new', protocol: 'tcp', ...service }], { dryRun: true })
      expect(await dryRun({ port: 81, vips: ['10.1.0.101'] })).toMatchObject({ warnings: [] })
      expect(await dryRun({ port: 81, vips: ['10.1.0.101', '10.1.0.110'] })).toMatchObject({
        warnings: ['no node publishes 10.1.0.110 in vips, so no client can connect there'],
      })
      expect(await dryRun({ port: 7600 })).toMatchObject({
        warnings: [expect.stringMatching(/^tcp\/7600 is both a service and/u)],
      })
    }))

  test('counts the missing servers that have not been probed yet', () =>
    inCluster({ ...TWO, nodes: 1 }, async (c) => {
      const services = Array.from({ length: 300 }, (_, i) => ({ protocol: 'tcp', port: 1_000 + i }))
      const warning = `no healthy server yet for ${someOf(services.map(({ port }) => `tcp/${port}`))}; see dpr services`
      expect(await run(c, [...marked(1), ...services])).toMatchObject({ warnings: [warning] })
    }))

  test('a dry run without a key names a node that trusts none', () =>
    inCluster(TWO, async (c) => {
      await c.reload('h2', { operatorKeys: undefined })
      expect(await run(c, 1, { dryRun: true, key: async () => undefined })).toMatch(/h2: trusts no operator key/u)
    }))

  test('a reset is refused while a file on disk is not the loaded one', () =>
    inCluster(TWO, async (c) => {
      await run(c, 1)
      for (const name of c.names) await c.reload(name, { services: marked(1) })
      c.node('h2').config['services'] = marked(2)
      expect(await run(c, RESET)).toMatch(/E_APPLY_REFUSED: h2: .*since the last reload/u)
    }))

  test('validates 1,024 services in pages', () =>
    inCluster(TWO, async (c) => {
      const services = Array.from({ length: 1_024 }, (_, i) => ({
        name: `s${i}`.padEnd(40, 'x'),
        protocol: 'tcp',
        port: 1_000 + i,
      }))
      const nodes = [{ state: 'validated' }, { state: 'validated' }]
      expect(await run(c, services, { dryRun: true })).toMatchObject({ nodes })
    }))

  test('signs again with a new key, and never rolls back to what only a removed key has signed', () =>
    inCluster(TWO, async (c) => {
      const withOther = { key: async () => OTHER }
      await run(c, 1)
      await run(c, 2)
      for (const name of c.names) await c.reload(name, { operatorKeys: [publicKeyOf(OTHER)] })
      expect(await run(c, ROLLBACK, withOther)).toMatch(/E_OPERATOR_KEY: version 2/u)
      expect(await run(c, 2, withOther)).toMatchObject({ changed: true, version: 3 })
      expect(await run(c, ROLLBACK, withOther)).toMatchObject({ changed: false })
    }))

  test('a reset needs matching files on all nodes, or force', () =>
    inCluster(TWO, async (c) => {
      expect(await run(c, RESET)).toMatchObject({ changed: false, source: 'files' })
      await run(c, 1)
      await c.reload('h1', { services: marked(1) })
      expect(await run(c, RESET)).toMatch(/E_APPLY_REFUSED: h2: .*web \(.*deny/u)
      await run(c, RESET, { force: true })
      expect(await marks(c)).toEqual([1, 0])
      await run(c, ROLLBACK)
      await c.reload('h2', { services: marked(1) })
      expect(await run(c, RESET)).toMatchObject({ version: 4, source: 'files', warnings: [] })
      await run(c, 1)
      c.crash('h2')
      expect(await run(c, RESET)).toMatch(/h2: .*cannot be compared/u)
    }))
})
