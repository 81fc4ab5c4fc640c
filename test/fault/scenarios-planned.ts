/** Planned maintenance scenarios. Clients must not be affected. */
import { pause, SPARE } from './cluster.ts'
import type { Scenario } from './scenario.ts'
import { AFTERMATH_MS, type Stage } from './stage.ts'

const ROWS = ['planned', 'announcers', 'bytes'] as const

/** Exit code of a drain that timed out (docs/reference/errors.md). */
const DRAIN_TIMEOUT = 51

async function command(stage: Stage, host: string, args: readonly string[], expected = 0): Promise<void> {
  const { code, stdout, stderr } = await stage.cluster.dpr(host, ...args)
  stage.expect(
    code === expected,
    `dpr ${args.join(' ')} on ${host} ended with ${code}: ${stderr.trim() || stdout.trim()}`,
  )
}

export const PLANNED_SCENARIOS: readonly Scenario[] = [
  {
    name: 'drain',
    title:
      'a node is drained: its VIP moves, its connections survive, and it gets no new ones; undrain fails the VIP back',
    rows: ROWS,
    async run(stage) {
      const { cluster, client } = stage
      const probe = await stage.probe(cluster.vipOf('h2'), 50, 1_000)
      const sinceMs = stage.mark('h2 is drained')
      stage.afterwards(async () => void (await cluster.dpr('h2', 'node', 'undrain')))
      const draining = command(stage, 'h2', ['node', 'drain', '--timeout', '5s'], DRAIN_TIMEOUT).catch(() => undefined)
      await stage.untilTakenOver('h2', sinceMs)
      await stage.untilIneligible('h2')
      await pause(1_000)
      const from = Date.now()
      await probe.untilSucceeding(from)
      const there = probe.attempts.filter(({ startedMs, host }) => startedMs > from && host === 'h2')
      stage.expect(there.length === 0, 'a draining node got new connections')
      stage.expect((client.seconds.at(-1)?.byHost['h2'] ?? 0) > 0, 'its connections are gone')
      stage.measure('failedAttempts', probe.recovery(sinceMs).failed)
      await draining
      await command(stage, 'h2', ['node', 'undrain'])
      await stage.untilRecovered()
      stage.measure('failedAttemptsAtReturn', probe.recovery(from).failed)
    },
  },
  {
    name: 'restart',
    title: 'SIGTERM of a supervised daemon, followed by a restart',
    rows: ROWS,
    async run(stage) {
      const { cluster } = stage
      stage.mark('the daemon of h2 is restarted')
      await cluster.restartDaemon('h2')
      await stage.untilRecovered()
    },
  },
  {
    name: 'other-engine',
    title: 'a daemon is restarted with the other datapath, and back again',
    rows: ROWS,
    async run(stage) {
      const { cluster } = stage
      const { datapath: usual } = await cluster.lab.status('h2')
      stage.afterwards(async () => cluster.configure('h2', undefined))
      for (const activeDatapath of [usual === 'tun' ? 'bpf' : 'tun', usual]) {
        cluster.configure('h2', { datapath: { engine: activeDatapath } })
        stage.mark(`the daemon of h2 is restarted with the ${activeDatapath} datapath`)
        await cluster.restartDaemon('h2')
        await stage.untilRecovered()
        const { datapath } = await cluster.lab.status('h2')
        stage.expect(datapath === activeDatapath, `it runs with ${datapath}`)
      }
    },
  },
  {
    name: 'rolling-restart',
    title: 'rolling restart of all daemons',
    rows: ROWS,
    async run(stage) {
      const { cluster } = stage
      for (const host of cluster.running) {
        stage.mark(`the daemon of ${host} is restarted`)
        await cluster.restartDaemon(host)
        await cluster.untilMembers()
      }
      await stage.untilRecovered()
    },
  },
  {
    name: 'join',
    title: 'a sixth node joins and leaves: no VIP or connection moves',
    rows: ROWS,
    async run(stage) {
      const { cluster } = stage
      stage.mark('h6 joins')
      // The spare publishes no address: it only serves.
      cluster.configure(SPARE, { published: [] })
      stage.afterwards(async () => {
        await cluster.lab.terminateDaemon(SPARE)
        cluster.configure(SPARE, undefined)
      })
      // The spare has no supervisor that would start it again: SIGTERM is its end.
      await cluster.lab.startDaemon(SPARE)
      await cluster.untilMembers([...cluster.running, SPARE])
      await pause(AFTERMATH_MS)
      await cluster.lab.killDaemon(SPARE, 'SIGTERM')
      await stage.untilRecovered()
    },
  },
]
