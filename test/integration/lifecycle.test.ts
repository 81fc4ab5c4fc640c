/**
 * Daemon lifecycle in a two-node cluster. The host keeps serving however the daemon exits, the next start repairs
 * leftover state, and a graceful stop reverts all host changes. h1 serves locally, and h2 redirects everything to h1.
 */
import { rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, it, onTestFailed, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import type { LoadSummary } from '../../lab/load/report.ts'
import { labDown, labUp } from '../../lab/up.ts'
import {
  untilConverged,
  answerFrom,
  filesIn,
  guardsOn,
  hostState,
  logLines,
  serversAnswer,
  settledStatus,
  startedNode,
  startNode,
  steeringFilters,
  stopNode,
  untilAnswerFrom,
  untilSeen,
  untilSteeringFilters,
  writeConfig,
  type LogLine,
  type TestDaemon,
} from './hosts.ts'
import { eventually } from '../patience.ts'
import { startLoad } from '../../lab/load/clients.ts'
import { expectSurvival, openFlows } from './long-lived-flows.ts'

const NAME = `life${process.pid}`
/** Moments after the spawn at which a start is killed, ms: from before the first line of code to after the last. */
const KILL_MOMENTS_MS = [0, 300, 450, 550, 650, 750, 850, 950, 1_050, 1_150, 1_300, 1_500]

let lab: Lab
let p1: string
let p2: string
let before: Awaited<ReturnType<typeof hostState>>
/** Daemon that runs on h2 from the beginning to the end, except where a test says otherwise. */
let other: TestDaemon
let latest: TestDaemon | undefined

beforeAll(async () => {
  // A stop waits no longer than this for connections that never end.
  const exits = { drainTimeoutMs: 1_000 }
  // The downloads of the last test saturate the server, so a health check would time out and log a warning.
  const services = [{ protocol: 'tcp', port: 80, check: 'none' }]
  const overrides = {
    h1: { policy: { name: 'local' }, exits, services },
    h2: { policy: { name: 'router', slowStartMs: 0 }, exits, services },
  }
  lab = await labUp({ name: NAME, segments: 2, hostsPerSegment: 1, daemons: false, overrides })
  p1 = lab.host('h1').published[0]!
  p2 = lab.host('h2').published[0]!
  await serversAnswer(lab)
  before = await hostState(lab, 'h1')
  other = await startedNode(lab, 'h2')
})
afterAll(() => labDown(NAME))

/** Returns a daemon on h1 that knows h2. A daemon that the previous test has left running is reused. */
async function daemonOnH1(): Promise<TestDaemon> {
  const daemon = latest?.isRunning() ? latest : await startedNode(lab, 'h1')
  latest = daemon
  onTestFailed(async () => void (await stopNode(daemon, 'SIGKILL')))
  await untilConverged(lab, ['h1', 'h2'])
  await acceptsAll()
  return daemon
}

/** Waits until h1 accepts and steers the VIPs of both hosts, and both answer. */
async function acceptsAll(): Promise<void> {
  await untilSteeringFilters(lab, 'h1', 3)
  for (const address of [p1, p2]) await untilAnswerFrom(lab, address, 'h1')
}

async function expectAsFound(): Promise<void> {
  expect(await hostState(lab, 'h1')).toEqual(before)
}

/** Warnings of a host, without those for the policies, which differ in this cluster. */
async function warningsOf(host: string): Promise<string[]> {
  const { warnings } = await lab.status(host)
  return warnings.filter((text) => !text.includes(' has policy.'))
}

/** Starts and stops a daemon without incident; then nothing is left, whatever was before. */
async function startAndStop(): Promise<void> {
  const daemon = await startedNode(lab, 'h1')
  expect((await lab.status('h1')).steering).toBe('on')
  // Earlier daemons may have been killed several times in a row.
  expect((await warningsOf('h1')).filter((text) => !text.includes('keeps restarting'))).toEqual([])
  expect(await stopNode(daemon)).toEqual({ code: 0, signal: null })
  expect(daemon.stderr()).toBe('')
  await expectAsFound()
}

function newLines(host: string, since: number): LogLine[] {
  return logLines(lab, host).slice(since)
}

describe('a graceful stop reverts every change to the host', () => {
  const rows: { name: string; end: (daemon: TestDaemon) => void | Promise<void> }[] = [
    {
      name: 'SIGTERM after a SIGHUP, which only triggers a reload',
      end: async (daemon) => {
        const since = logLines(lab, 'h1').length
        daemon.kill('SIGHUP')
        await eventually(
          'a line about the reload',
          () => newLines('h1', since).map(({ event }) => event),
          (events) => events.includes('reloaded'),
        )
        expect(daemon.isRunning()).toBe(true)
        daemon.kill('SIGTERM')
      },
    },
    {
      name: 'a second SIGTERM during cleanup',
      end: async (daemon) => {
        for (let i = 0; i < 20 && daemon.isRunning(); i++) {
          daemon.kill('SIGTERM')
          await sleep(20)
        }
      },
    },
    {
      name: 'Ctrl-C three times, which also signals child processes',
      end: async (daemon) => {
        for (let i = 0; i < 3 && daemon.isRunning(); i++) {
          daemon.killGroup('SIGINT')
          await sleep(70)
        }
      },
    },
  ]
  it.each(rows)('$name', async ({ end }) => {
    const daemon = await daemonOnH1()
    const during = await hostState(lab, 'h1')
    for (const key of ['addresses', 'qdiscs', 'filters', 'nft', 'sysctls', 'sockets', 'processes'] as const) {
      expect(during[key], `${key} while it runs`).not.toBe(before[key])
    }
    // The last file comes with the first control round, which may be over or not, or be writing it.
    expect(during.runtimeFiles).toMatch(
      /^control\.sock\nhost\.json\nhost\.lock\nindices\.json\nrestarts\.json(\nserved\.json(\.\w+\.tmp)?)?$/,
    )
    await end(daemon)
    expect(await daemon.ended).toEqual({ code: 0, signal: null })
    expect(daemon.stderr()).toBe('')
    await expectAsFound()
  })

  it('SIGTERM during startup', async () => {
    for (const ms of [500, 700, 900]) {
      const daemon = startNode(lab, 'h1')
      await sleep(ms)
      daemon.kill('SIGTERM')
      const end = await daemon.ended
      // A signal that comes before the first line of our code has run ends the process by itself.
      expect([
        { code: 0, signal: null },
        { code: null, signal: 'SIGTERM' },
      ]).toContainEqual(end)
      expect(daemon.stderr()).toBe('')
      await expectAsFound()
    }
  })

  it('keeps a VIP that the operator had already added to lo', async () => {
    await lab.exec('h1', ['ip', 'address', 'add', `${p2}/32`, 'dev', 'lo'])
    onTestFinished(async () => void (await lab.exec('h1', ['ip', 'address', 'del', `${p2}/32`, 'dev', 'lo'])))
    const own = await hostState(lab, 'h1')
    const daemon = await daemonOnH1()
    await stopNode(daemon)
    expect(await hostState(lab, 'h1')).toEqual(own)
  })
})

describe('kill -9', () => {
  it('fails open: the local server responds, local connections survive, and the next start repairs the host', async () => {
    const daemon = await daemonOnH1()
    const flows = openFlows(lab, p1)
    await expectSurvival(flows)
    expect(await stopNode(daemon, 'SIGKILL')).toEqual({ code: null, signal: 'SIGKILL' })
    await untilSteeringFilters(lab, 'h1', 0)
    expect(await answerFrom(lab, p1, 5)).toBe('h1')
    await expectSurvival(flows)
    await eventually(
      'guards',
      () => guardsOn(lab, 'h1'),
      (pids) => pids.length === 0,
    )

    await daemonOnH1()
    expect(await warningsOf('h1')).toEqual([])
    expect(await answerFrom(lab, p1, 5)).toBe('h1')
    await expectSurvival(flows)
  })

  it('of both daemon and guard: the steering filters stay until the next start repairs them', async () => {
    const daemon = await daemonOnH1()
    const guards = guardsOn(lab, 'h1')
    expect(guards).toHaveLength(1)
    // The daemon is held where it is, so that it starts no other guard.
    daemon.kill('SIGSTOP')
    process.kill(guards[0]!, 'SIGKILL')
    await eventually(
      'guards',
      () => guardsOn(lab, 'h1'),
      (pids) => pids.length === 0,
    )
    await stopNode(daemon, 'SIGKILL')
    expect(await steeringFilters(lab, 'h1'), 'without a guard the filters stay').toBe(3)
    const next = await daemonOnH1()
    expect(await warningsOf('h1')).toEqual([])
    expect(
      logLines(lab, 'h1').some(({ msg }) => msg.startsWith('removed the steering filters of a crashed daemon')),
    ).toBe(true)
    await stopNode(next)
    await expectAsFound()
  })

  it('at any point during startup: the next run cleans up everything', async () => {
    for (const ms of KILL_MOMENTS_MS) {
      const daemon = startNode(lab, 'h1')
      await sleep(ms)
      daemon.kill('SIGKILL')
      await daemon.ended
    }
    // The file is as a writer leaves it that was killed in the middle.
    writeFileSync(join(lab.paths('h1').runtime, 'indices.json.0123456789ab.tmp'), '{')
    await startAndStop()
  })
})

describe('in the cluster', () => {
  it('a second daemon on the host is refused, and the first keeps running', async () => {
    await daemonOnH1()
    let summary: LoadSummary | undefined
    const load = startLoad(lab, ['closed', '--url', `http://${p1}/`, '--concurrency', '2'], (line) => {
      if (line.type === 'summary') summary = line
    })
    // The file is the last one that a start writes.
    await eventually(
      'served.json',
      () => filesIn(lab.paths('h1').runtime),
      (files) => files.includes('served.json'),
    )
    const running = await hostState(lab, 'h1')
    const elsewhere = join(tmpdir(), `${NAME}-second`)
    onTestFinished(() => rmSync(elsewhere, { recursive: true, force: true }))
    const config = writeConfig(lab, 'h1', join(lab.paths('h1').directory, 'second.yaml'), {
      runtimeDirectory: elsewhere,
      gossip: { port: 7_601, seeds: [] },
    })
    for (const options of [{}, { config }]) {
      const second = startNode(lab, 'h1', options)
      expect(await second.ended).toEqual({ code: 19, signal: null })
      expect(second.stderr()).toMatch(/^dpr: E_ALREADY_RUNNING: [^\n]+; [^\n]+\n$/)
      expect(await hostState(lab, 'h1')).toEqual(running)
    }
    expect(filesIn(elsewhere)).toEqual([])
    await load.stop(10_000)
    expect(summary).toMatchObject({ failed: 0, errors: {} })
    expect(summary!.answered).toBeGreaterThan(10)
  })

  it('a stopped node is marked left, not dead; it rejoins with the same ID and a higher incarnation, and gets flows', async () => {
    const first = await daemonOnH1()
    const { id } = await lab.status('h1')
    const since = logLines(lab, 'h2').length
    await stopNode(first)
    await untilSeen(lab, 'h2', 'h1', 'left')
    await untilAnswerFrom(lab, p2, 'h2')

    await daemonOnH1()
    expect((await lab.status('h1')).id).toBe(id)
    const { received } = (await settledStatus(lab, 'h1')).counters
    expect(await answerFrom(lab, p2, 10)).toBe('h1')
    expect((await settledStatus(lab, 'h1')).counters.received).toBe(received + 1)

    const timeline = newLines('h2', since).filter(({ member }) => member === 'h1')
    expect(timeline.map(({ status }) => status)).not.toContain('dead')
    // Other lines name the member as well (that the way to it changed, say); only its verdicts carry an incarnation.
    const incarnations = timeline.flatMap(({ incarnation }) => (typeof incarnation === 'number' ? [incarnation] : []))
    expect(incarnations.length).toBeGreaterThan(1)
    expect(incarnations.at(-1)).toBeGreaterThan(incarnations[0]!)
  })

  it('SIGTERM of an entry node or a backend node under load causes no exception', async () => {
    const daemon = await daemonOnH1()
    const since = { h1: logLines(lab, 'h1').length, h2: logLines(lab, 'h2').length }
    const download = `for i in 1 2 3 4; do curl -s -m 30 -o /dev/null 'http://${p2}/bytes?n=4000000000&seed=3' & done; wait`
    for (const host of ['h2', 'h1'] as const) {
      const clients = lab.spawn('client', ['sh', '-c', download], 'ignore')
      onTestFinished(() => void clients.kill('SIGKILL'))
      const packets = async () => {
        const { packets: now } = await lab.status('h2')
        return now.ipip
      }
      const start = await packets()
      await eventually('packets through h2', packets, (now) => now > start + 200)
      if (host === 'h2') {
        expect(await stopNode(other)).toEqual({ code: 0, signal: null })
        expect(other.stderr()).toBe('')
        other = await startedNode(lab, 'h2')
        await untilConverged(lab, ['h1', 'h2'])
        await acceptsAll()
      } else {
        expect(await stopNode(daemon)).toEqual({ code: 0, signal: null })
        expect(daemon.stderr()).toBe('')
        await untilSeen(lab, 'h2', 'h1', 'left')
      }
      await lab.exec('client', ['sh', '-c', 'kill $(ss -Htnp | grep -o "pid=[0-9]*" | cut -d= -f2) 2>/dev/null; true'])
    }
    for (const host of ['h1', 'h2'] as const) {
      // Downloads that go on for minutes are cut when the time for them is over, and that is said.
      const lines = newLines(host, since[host]).filter(({ event }) => event !== 'drained' && event !== 'draining')
      const bad = lines.filter(({ level }) => !['info', 'debug'].includes(level))
      expect(bad, host).toEqual([])
    }
    await expectAsFound()
  })
})
