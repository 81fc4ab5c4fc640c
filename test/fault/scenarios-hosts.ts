/** Scenarios in which daemons, servers and hosts crash, stall, suspend or run out of CPU time. */
import { stallsOf } from './accounts.ts'
import { pause } from './cluster.ts'
import {
  bootHost,
  crashDaemon,
  crashWithoutGuard,
  cutHost,
  freezeDaemon,
  harmWorker,
  killHost,
  killServer,
  plugHost,
  saturateCpu,
  startServer,
  suspendHost,
} from './inject-process.ts'
import type { Scenario } from './scenario.ts'
import { AFTERMATH_MS, type Stage } from './stage.ts'

const MANY = { counts: { echo: 1_100, idle: 60, receive: 60, upload: 10, download: 10 }, intervalMs: 500 }

/** Cuts a rewriter's host: connections that it served are lost, those that it rewrote pause and go on. */
async function cutRewriter(stage: Stage, victim: string, how: 'cut' | 'power'): Promise<void> {
  const { cluster, client } = stage
  const probe = await stage.probe(cluster.vipOf(victim))
  const cutMs = stage.mark(`${victim} is ${how === 'cut' ? 'disconnected' : 'powered off'}`)
  if (how === 'cut') await cutHost(cluster, victim)
  else await killHost(cluster, victim)
  await stage.untilSeen(victim, ['dead'])
  await stage.untilTakenOver(victim, cutMs)
  await probe.untilSucceeding(cutMs + 100)
  await client.untilMoving([victim])
  const recovery = probe.recovery(cutMs)
  stage.measure('newConnectionsMs', recovery.successMs)
  stage.measure('lastFailureMs', recovery.lastFailureMs)
  // The stalls are those of connections that the victim rewrote and others serve.
  const through = cluster.addressesOf(victim)
  const stalls = stallsOf(
    client,
    ({ address, host }) => through.includes(address) && host !== victim,
    cutMs,
    Date.now(),
  )
  stage.measure('rewritten', stalls.connections)
  stage.measure('stallMedianMs', stalls.medianMs)
  stage.measure('stallMaxMs', stalls.maxMs)
  await untilReset(stage, victim, cutMs)
  if (how === 'cut') await plugHost(cluster, victim)
  else await bootHost(cluster, victim)
  await cluster.untilWhole()
  await pause(AFTERMATH_MS)
}

/** Waits until the clients of a host that is gone have been told so; idle ones too, who would never ask. */
async function untilReset(stage: Stage, victim: string, cutMs: number): Promise<void> {
  const { client, cluster } = stage
  // Only clients whose packets somebody else rewrote count: those of the victim's own addresses came through the victim alone.
  const theirs = [...client.opened.values()].filter(({ host }) => host === victim)
  const told = theirs.filter(({ address }) => !cluster.addressesOf(victim).includes(address))
  const atMs = () => told.flatMap(({ id }) => client.ended.get(id)?.atMs ?? [])
  await stage.until(`${told.length} clients of ${victim} are reset`, async () => atMs().length === told.length)
  const ways = told.map(({ id }) => client.ended.get(id)!.how)
  stage.expect(
    ways.every((way) => way === 'rst'),
    `connections to ${victim} ended without a RST: ${[...new Set(ways)].join(', ')}`,
  )
  stage.measure('resetLastMs', Math.max(...atMs()) - cutMs)
  stage.measure('resetFirstMs', Math.min(...atMs()) - cutMs)
}

/** Measures again and again for how long new connections to one address fail. */
async function repeatFailover(stage: Stage, how: 'killed' | 'cut'): Promise<void> {
  const { cluster } = stage
  for (let i = 0; i < stage.repetitions; i++) {
    const victim = ['h2', 'h4', 'h1', 'h3', 'h5'][i % 5]!
    const probe = await stage.probe(cluster.vipOf(victim))
    const sinceMs = stage.mark(`${i + 1} of ${stage.repetitions}: ${victim}`)
    if (how === 'cut') await cutHost(cluster, victim)
    else await crashDaemon(cluster, victim, false)
    await stage.untilTakenOver(victim, sinceMs)
    await probe.untilSucceeding(sinceMs + 100)
    await pause(500)
    const { successMs, lastFailureMs, failed } = probe.recovery(sinceMs)
    stage.measure('newConnectionsMs', successMs)
    stage.measure('lastFailureMs', lastFailureMs)
    stage.measure('failedAttempts', failed)
    await probe.end()
    if (how === 'cut') await plugHost(cluster, victim)
    else await cluster.startDaemon(victim)
    await cluster.untilWhole()
    const { addresses } = await cluster.lab.status(victim)
    const why = addresses.find(({ address }) => address === cluster.vipOf(victim))?.why ?? ''
    stage.expect(/^failback from h\d to the preferred owner$/u.test(why), `status explains the failback as "${why}"`)
  }
}

export const HOST_SCENARIOS: readonly Scenario[] = [
  {
    name: 'host-cut',
    title: 'an entry node is silently disconnected with 1,240 open connections',
    load: MANY,
    rows: ['rewriter-dies', 'stall', 'reset', 'announcers', 'announcers-healed', 'bytes'],
    run: (stage) => cutRewriter(stage, 'h2', 'cut'),
  },
  {
    name: 'host-power',
    title: 'a host loses power and reboots: its clients are reset, and all other connections survive',
    rows: ['rewriter-dies', 'reset', 'announcers', 'announcers-healed', 'bytes'],
    run: (stage) => cutRewriter(stage, 'h3', 'power'),
  },
  {
    name: 'takeover-killed',
    title: 'a daemon is killed and not restarted: its VIP fails over',
    load: { counts: { echo: 50 } },
    rows: ['new-killed', 'announcers', 'bytes'],
    run: (stage) => repeatFailover(stage, 'killed'),
  },
  {
    name: 'takeover-cut',
    title: 'a host is silently disconnected: its VIP fails over',
    ci: true,
    load: { counts: { echo: 50 } },
    rows: ['new-cut', 'announcers', 'announcers-healed', 'bytes'],
    run: (stage) => repeatFailover(stage, 'cut'),
  },
  {
    name: 'daemon-killed',
    title: 'kill -9 of a daemon, restarted after 12 s: no local or redirected connection is lost',
    rows: ['rewriter-dies', 'planned', 'announcers', 'bytes'],
    async run(stage) {
      const { cluster, client } = stage
      const sinceMs = stage.mark('the daemon of h2 is killed')
      await crashDaemon(cluster, 'h2', false)
      await stage.untilSeen('h2', ['dead'])
      await stage.untilTakenOver('h2', sinceMs)
      await client.untilMoving()
      await pause(Math.max(0, sinceMs + 12_000 - Date.now()))
      await cluster.startDaemon('h2')
      await stage.untilRecovered()
    },
  },
  {
    name: 'daemon-crashes',
    title: 'kill -9 of a supervised daemon on three hosts in turn: no loss',
    ci: true,
    rows: ['planned', 'announcers', 'bytes'],
    async run(stage) {
      const { cluster, client } = stage
      for (const host of ['h1', 'h3', 'h4']) {
        stage.mark(`the daemon of ${host} crashes`)
        await crashDaemon(cluster, host, true)
        await cluster.untilMembers()
        await client.untilMoving()
      }
      await pause(AFTERMATH_MS)
    },
  },
  {
    name: 'guard-late',
    title: 'a daemon is killed and its guard process is paused until after failover: the VIP has only its new owner',
    rows: ['announcers', 'bytes'],
    async run(stage) {
      const { cluster, client } = stage
      const sinceMs = stage.mark('the daemon of h2 is killed, and its guard process is paused')
      const goOn = await crashWithoutGuard(cluster, 'h2')
      stage.afterwards(goOn)
      await stage.untilTakenOver('h2', sinceMs)
      await goOn()
      // The pause is as long as a kernel answers for a daemon that has crashed.
      await pause(4_000)
      await cluster.startDaemon('h2')
      await cluster.untilWhole()
      await client.untilMoving()
    },
  },
  {
    name: 'all-daemons-killed',
    title: 'kill -9 and restart of all daemons at once: no loss',
    rows: ['planned', 'announcers', 'bytes'],
    async run(stage) {
      const { cluster } = stage
      stage.mark('all daemons are killed')
      const all = [...cluster.running]
      await Promise.all(all.map((host) => crashDaemon(cluster, host, false)))
      await pause(1_000)
      for (const host of all) await cluster.startDaemon(host)
      await stage.untilRecovered()
    },
  },
  {
    name: 'server-killed',
    title: 'a backend server dies while its daemon runs: the kernel resets its clients, and new clients go to peers',
    ci: true,
    rows: ['announcers', 'bytes'],
    async run(stage) {
      const { cluster } = stage
      const probe = await stage.probe(cluster.vipOf('h2'))
      const sinceMs = stage.mark('the server of h2 is killed')
      stage.afterwards(async () => {
        if (!cluster.lab.serverRunning('h2')) await startServer(cluster, 'h2')
      })
      await killServer(cluster, 'h2')
      const deadMs = Date.now()
      await probe.untilSucceeding(sinceMs + 100)
      stage.measure('newConnectionsMs', probe.recovery(sinceMs).successMs)
      const elsewhere = probe.attempts.filter(({ startedMs, ok }) => ok && startedMs > deadMs)
      stage.expect(
        elsewhere.every(({ host }) => host !== 'h2'),
        'a dead server answered',
      )
      await startServer(cluster, 'h2')
      await pause(AFTERMATH_MS)
    },
  },
  {
    name: 'daemon-frozen-5s',
    title: 'SIGSTOP of a daemon for 5 s: no loss, and no VIP conflict when it resumes',
    rows: ['announcers', 'bytes'],
    async run(stage) {
      const { cluster } = stage
      stage.mark('h2 is paused for 5 s')
      await freezeDaemon(cluster, 'h2', 5_000)
      cluster.healed()
      await stage.untilRecovered()
    },
  },
  {
    name: 'host-suspended',
    title: 'a host is suspended for 20 s: no VIP conflict when it resumes',
    rows: ['announcers', 'announcers-healed', 'bytes'],
    async run(stage) {
      stage.mark('h3 sleeps')
      await suspendHost(stage.cluster, 'h3', 20_000)
      await stage.cluster.untilWhole()
      await pause(AFTERMATH_MS)
    },
  },
  ...(['end', 'hang'] as const).map((how): Scenario => ({
    name: how === 'end' ? 'worker-killed' : 'worker-hangs',
    title: `a datapath thread ${how === 'end' ? 'exits' : 'hangs'}, and the supervisor restarts the daemon`,
    ci: how === 'hang',
    rows: ['planned', 'announcers', 'bytes'],
    async run(stage) {
      const { cluster } = stage
      stage.mark(`the worker of h2 ${how === 'end' ? 'exits' : 'hangs'}`)
      await harmWorker(cluster, 'h2', how)
      await stage.until('the daemon exits by itself', async () => !cluster.lab.daemonRunning('h2'))
      await cluster.startDaemon('h2')
      await stage.untilRecovered()
    },
  })),
  {
    name: 'cpu-saturated',
    title: 'four busy loops on two cores for 10 s: no node is declared dead, no loss',
    rows: ['announcers', 'bytes'],
    async run(stage) {
      stage.mark('both cores are saturated')
      const deaths = await stage.deathsDuring(() => saturateCpu(10_000))
      stage.expect(deaths.length === 0, `falsely declared dead: ${deaths.join(', ')}`)
      await stage.client.untilMoving()
    },
  },
]
