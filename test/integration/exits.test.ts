/**
 * Restart, drain, stop and reload in a two-node cluster, while connections verify every byte. Restarts and reloads lose
 * no connection, a drain lets connections finish, and a stop reverts all host changes. h1 serves locally, and h2
 * redirects everything to h1.
 */
import { appendFileSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { parse, stringify } from 'yaml'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { ReloadJson } from '../../node/base/schema/control-api.ts'
import type { DrainJson } from '../../node/base/schema/drain-api.ts'
import { controlGet, controlPost } from '../../node/interfaces/api/control-client.ts'
import { runDpr } from '../cli/run-dpr.ts'
import { expectSurvival, openFlows } from './long-lived-flows.ts'
import {
  untilConverged,
  hostState,
  logLines,
  serversAnswer,
  sh,
  startedNode,
  startNode,
  steeringFilters,
  stopNode,
  SUPERVISED,
  untilAnswerFrom,
  untilSeen,
  untilStatus,
  type TestDaemon,
} from './hosts.ts'
import { eventually } from '../patience.ts'

const NAME = `exits${process.pid}`

let lab: Lab
let p1: string
let before: Awaited<ReturnType<typeof hostState>>
const daemons: Record<string, TestDaemon> = {}

beforeAll(async () => {
  // A slow restart must not become a failover.
  const exits = { drainTimeoutMs: 1_000, restartLeaseMs: 300_000 }
  const overrides = {
    h1: { policy: { name: 'local' }, exits },
    h2: { policy: { name: 'router', slowStartMs: 0 }, exits },
  }
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 2, daemons: false, overrides })
  p1 = lab.host('h1').published[0]!
  await serversAnswer(lab)
  before = await hostState(lab, 'h1')
  await Promise.all(['h1', 'h2'].map(async (host) => (daemons[host] = await started(host))))
  await untilConverged(lab, ['h1', 'h2'])
})
afterAll(() => labDown(NAME))

function started(host: string): Promise<TestDaemon> {
  return startedNode(lab, host, { wrapper: SUPERVISED })
}

/** Listing of filters without the ids of programs and actions, which the kernel counts on. */
function withoutIds(filters: string): string {
  return filters.replaceAll(/\b(id|index) \d+/gu, '$1 N')
}

function socketOf(host: string): string {
  return lab.paths(host).socket
}

describe('a restart', () => {
  it('by SIGTERM keeps VIPs, sysctls and connections, and peers do not see the node leave', async () => {
    const flows = openFlows(lab, p1)
    await expectSurvival(flows)
    const since = logLines(lab, 'h2').length
    const running = await hostState(lab, 'h1')
    expect(await stopNode(daemons['h1']!)).toEqual({ code: 0, signal: null })
    expect(daemons['h1']!.stderr()).toBe('')
    const between = await hostState(lab, 'h1')
    expect(await steeringFilters(lab, 'h1')).toBe(0)
    expect(between.addresses.replaceAll(/\d+: dpr0[^]*$/gu, '')).toContain(`${p1}/32`)
    expect(between.sysctls).toContain('net.ipv4.conf.all.arp_ignore = 1')
    expect(between.nft, 'resets are held back').toContain('dpr_guard')
    await expectSurvival(flows)
    daemons['h1'] = await started('h1')
    await untilConverged(lab, ['h1', 'h2'])
    await expectSurvival(flows)
    const after = await hostState(lab, 'h1')
    expect([withoutIds(after.filters), after.sysctls]).toEqual([withoutIds(running.filters), running.sysctls])
    const timeline = logLines(lab, 'h2').slice(since)
    expect(timeline.filter(({ member, status }) => member === 'h1' && status === 'left')).toEqual([])
    await flows.end()
  })
})

describe('a restart while the peer is down', { tags: 'long' }, () => {
  it('keeps the VIP taken over from the peer, and the connections to it', async () => {
    const p2 = lab.host('h2').published[0]!
    const announcesIt = () => untilStatus(lab, 'h1', ({ announces }) => announces.includes(p2))
    await lab.killHost('h2')
    await announcesIt()
    const flows = openFlows(lab, p2)
    await expectSurvival(flows)
    await stopNode(daemons['h1']!)
    daemons['h1'] = await started('h1')
    await announcesIt()
    await expectSurvival(flows)
    expect((await hostState(lab, 'h1')).addresses).toContain(`${p2}/32`)
    await lab.restoreHost('h2')
    await untilConverged(lab, ['h1', 'h2'])
    await flows.end()
  })
})

describe('a drain', () => {
  it('shows the remaining connections, persists across a restart, and can be canceled', async () => {
    const flows = openFlows(lab, p1)
    await expectSurvival(flows)
    const drain = await runDpr(['node', 'drain', '--timeout', '2s', '--socket', socketOf('h1')])
    expect(drain).toMatchObject({ exitCode: 51 })
    expect(drain.stdout).toMatch(/^4 local connections, \d+ redirected/mu)
    expect(drain.stderr[0]).toContain('E_DRAIN_TIMEOUT')
    await eventually(
      'h1 as seen by h2',
      async () => (await lab.peers('h2')).find(({ name }) => name === 'h1'),
      (peer) => peer?.draining === true && !peer.eligible,
    )
    await expectSurvival(flows)
    await stopNode(daemons['h1']!)
    daemons['h1'] = await started('h1')
    await untilConverged(lab, ['h1', 'h2'])
    expect(await controlGet<DrainJson>(socketOf('h1'), '/v1/drain')).toMatchObject({ draining: true })
    await expectSurvival(flows)
    await flows.end()
    const last = await runDpr(['node', 'drain', '--timeout', '60s', '--socket', socketOf('h1')])
    expect(last).toMatchObject({ exitCode: 0, stderr: [] })
    expect((await runDpr(['node', 'undrain', '--socket', socketOf('h1')])).exitCode).toBe(0)
    await eventually(
      'h1 as seen by h2',
      async () => (await lab.peers('h2')).find(({ name }) => name === 'h1'),
      (peer) => peer?.draining === false && peer.eligible,
    )
  })

  it('fails if no peer is in service to take over the VIPs', { tags: 'long' }, async () => {
    const node = (command: string, host: string) => runDpr(['node', command, '--socket', socketOf(host)])
    expect((await node('drain', 'h2')).exitCode).toBe(0)
    await lab.killServer('h1')
    await untilStatus(lab, 'h2', ({ warnings }) => warnings.join().includes('but serves'))
    const drain = await node('drain', 'h1')
    expect(drain.exitCode).toBe(51)
    expect(drain.stderr[0]).toContain('no peer is in service')
    await lab.startServer('h1')
    for (const host of ['h1', 'h2']) await node('undrain', host)
    await untilConverged(lab, ['h1', 'h2'])
  })
})

describe('a reload', () => {
  const change = (host: string, keys: Record<string, unknown>): void => {
    const file = lab.paths(host).config
    const text = readFileSync(file, 'utf8')
    onTestFinished(() => {
      rmSync(file, { recursive: true, force: true })
      writeFileSync(file, text)
    })
    writeFileSync(file, stringify({ ...(parse(text) as object), ...keys }))
  }

  it('adds a VIP and a service, and removes them after their connections close', async () => {
    const added = p1.replace(/\d+$/u, (last) => String(Number(last) + 7))
    const flows = openFlows(lab, p1)
    await expectSurvival(flows)
    change('h1', {
      published: [p1, added],
      services: [
        { protocol: 'tcp', port: 80 },
        { protocol: 'tcp', port: 81 },
      ],
    })
    const reload = await runDpr(['node', 'reload', '--socket', socketOf('h1')])
    expect(reload).toMatchObject({ exitCode: 0, stdout: 'applied: published, services\n' })
    await untilAnswerFrom(lab, added, 'h1')
    await eventually(
      'what h2 says of h1',
      async () => (await lab.status('h2')).conditions.map(({ text }) => text),
      (texts) =>
        texts.includes('h1 has services tcp/80, tcp/81; this node has tcp/80') &&
        texts.includes('h1 has policy.name local; this node has router'),
    )
    const file = lab.paths('h1').config
    writeFileSync(file, stringify({ ...(parse(readFileSync(file, 'utf8')) as object), published: [p1] }))
    expect(await controlPost<ReloadJson>(socketOf('h1'), '/v1/reload')).toEqual({
      changed: ['published'],
      needRestart: [],
      retired: [added],
    })
    await eventually(
      'addresses of h1',
      () => sh(lab, 'h1', 'ip address show'),
      (addresses) => !addresses.includes(added) && addresses.includes(p1),
    )
    await expectSurvival(flows)
    await flows.end()
  })

  it('rejects an invalid file with the error location, and does not block on a FIFO', async () => {
    const file = lab.paths('h1').config
    change('h1', {})
    appendFileSync(file, 'capacity: -1\n')
    const line = readFileSync(file, 'utf8').trimEnd().split('\n').length
    const wrong = await runDpr(['node', 'reload', '--socket', socketOf('h1')])
    expect(wrong).toMatchObject({ exitCode: 4 })
    expect(wrong.stderr[0]).toContain(`${file}:${line}:11: capacity is -1`)
    rmSync(file)
    await lab.exec('h1', ['mkfifo', file])
    const since = logLines(lab, 'h1').length
    daemons['h1']!.kill('SIGHUP')
    await eventually(
      'a line about the pipe',
      () => logLines(lab, 'h1').slice(since),
      (lines) => lines.some(({ event }) => event === 'reload-failed'),
    )
    rmSync(file)
    mkdirSync(file)
    expect((await runDpr(['node', 'reload', '--socket', socketOf('h1')])).exitCode).toBe(3)
    expect((await lab.status('h1')).steering).toBe('on')
  })
})

describe('a stop', () => {
  it('by command exits with 80 under a supervisor, hands over VIPs, resets unfinished connections and cleans up', async () => {
    const flows = openFlows(lab, p1)
    await expectSurvival(flows)
    const stop = await runDpr(['node', 'stop', '--no-drain', '--socket', socketOf('h1')])
    expect(stop.exitCode).toBe(52)
    // The address was never found vacant, although this stop waits for no connection.
    const { addresses } = await lab.status('h2')
    expect(addresses.find(({ address }) => address === p1)?.why).toBe('taken over from h1, which is draining')
    expect(await daemons['h1']!.ended).toEqual({ code: 80, signal: null })
    expect(await hostState(lab, 'h1')).toEqual(before)
    await untilSeen(lab, 'h2', 'h1', 'left')
    const again = await runDpr(['node', 'stop', '--socket', socketOf('h1')])
    expect(again).toMatchObject({ exitCode: 0, stdout: 'no daemon is running\n' })

    expect((await lab.status('h2')).announces).toContain(p1)
    const forgotten = await runDpr(['peers', 'forget', 'h1', '--socket', socketOf('h2')])
    expect(forgotten).toMatchObject({ exitCode: 0, stdout: expect.stringContaining('h1 removed;') as string })
    await eventually(
      'nobody publishes the address',
      () => sh(lab, 'h2', 'ip address show'),
      (addresses) => !addresses.includes(`${p1}/32`),
    )
    const undone = await runDpr(['peers', 'forget', 'h1', '--undo', '--socket', socketOf('h2')])
    expect(undone).toMatchObject({
      exitCode: 0,
      stdout: expect.stringContaining('h1 restored to the member list') as string,
    })
    await untilStatus(lab, 'h2', ({ announces }) => announces.includes(p1))

    const alone = await runDpr(['node', 'drain', '--timeout', '1s', '--socket', socketOf('h2')])
    expect(alone).toMatchObject({ exitCode: 50 })
    await stopNode(await started('h1'), 'SIGKILL')
    const outside = await runDpr(['node', 'stop', '--socket', socketOf('h1')])
    expect(outside.stderr[0]).toContain('E_JOURNAL')
    const cleaned = await lab.exec('h1', ['dpr', 'node', 'stop', '--socket', socketOf('h1')])
    expect(cleaned.stdout).toBe('no daemon was running; its leftover changes to the host were reverted\n')
    expect((await hostState(lab, 'h1')).addresses).toBe(before.addresses)
  })

  it(
    'by command during a restart after a crash stops the new daemon without cleaning up while it runs',
    { tags: 'long' },
    async () => {
      await stopNode(await started('h1'), 'SIGKILL')
      const daemon = startNode(lab, 'h1', { wrapper: SUPERVISED })
      const lockAndLookers = async () =>
        (await lab.exec('h1', ['cat', '/proc/net/unix'])).stdout.split('@dpr-node').length
      await eventually('its lock', lockAndLookers, (count) => count > 1)
      // The daemon is held where it is, so that it cannot be faster than the command.
      daemon.kill('SIGSTOP')
      const stopping = lab.exec('h1', ['dpr', 'node', 'stop', '--no-drain', '--socket', socketOf('h1')])
      await eventually('a look at the lock', lockAndLookers, (count) => count > 2)
      daemon.kill('SIGCONT')
      const stop = await stopping
      expect(stop.stdout).toContain('daemon stopped; all changes to the host were reverted\n')
      expect(await daemon.ended).toEqual({ code: 80, signal: null })
      expect((await hostState(lab, 'h1')).addresses).toBe(before.addresses)
    },
  )
})
