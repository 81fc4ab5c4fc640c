/**
 * Scenarios with conflicting configurations, clock jumps, full disks, file descriptor exhaustion and mixed versions.
 */
import { pause } from './cluster.ts'
import { crashDaemon, exhaustDescriptors, startOnSmallDisk, startWithClock } from './inject-process.ts'
import type { Scenario } from './scenario.ts'
import { publishedRanges } from '../../lab/spec.ts'
import type { Stage } from './stage.ts'
import { olderDaemon, PREVIOUS_RELEASE } from '../older-version.ts'
import { eventually } from '../patience.ts'

const GATEWAY = '10.1.0.254'

/**
 * Restarts a daemon with a changed configuration.
 * @returns a function that restarts it as it was, which runs at the end of the scenario at the latest
 */
async function restartWith(
  stage: Stage,
  host: string,
  changes: Readonly<Record<string, unknown>> | undefined,
  start: () => Promise<void> = () => stage.cluster.startDaemon(host),
): Promise<() => Promise<void>> {
  const { cluster } = stage
  await cluster.lab.terminateDaemon(host)
  cluster.configure(host, changes)
  let restored: Promise<void> | undefined
  const restore = (): Promise<void> => {
    cluster.configure(host, undefined)
    return (restored ??= cluster.restartDaemon(host))
  }
  stage.afterwards(restore)
  await start()
  return restore
}

/**
 * Extends a host's restart lease until the scenario ends. On a busy machine, a restart that only prepares a fault would
 * otherwise outlast the lease and add a failover to the scenario.
 */
async function extendRestartLease(stage: Stage, host: string): Promise<void> {
  const reloadWith = async (changes?: Record<string, unknown>): Promise<void> => {
    stage.cluster.configure(host, changes)
    const { code, stderr } = await stage.cluster.dpr(host, 'node', 'reload')
    stage.expect(code === 0, `${host} did not reload: ${stderr}`)
  }
  stage.afterwards(async () => {
    await stage.cluster.untilWhole()
    await reloadWith()
  })
  await reloadWith({ exits: { restartLeaseMs: 120_000 } })
}

export const ODD_SCENARIOS: readonly Scenario[] = [
  {
    name: 'gateway-published',
    title: 'a node lists the gateway address as a VIP: it is rejected and reported, and the gateway stays reachable',
    rows: ['planned', 'announcers', 'bytes'],
    async run(stage) {
      const { cluster } = stage
      const own = cluster.addressesOf('h2')
      const ranges = [...publishedRanges(cluster.lab.spec), `${GATEWAY}/32`]
      stage.mark('h2 lists the gateway as a VIP')
      const sinceMs = Date.now()
      const restore = await restartWith(stage, 'h2', { published: [...own, GATEWAY], publishedRanges: ranges })
      await stage.until(
        'h2 is running or has exited',
        async () => !cluster.lab.daemonRunning('h2') || (await cluster.lab.status('h2')).steering === 'on',
      )
      await pause(4_000)
      const claimed = cluster.observer.announcements.filter((one) => one.atMs > sinceMs && one.address === GATEWAY)
      stage.expect(claimed.length === 0, 'the gateway was announced')
      for (const host of cluster.running) {
        const lo = await cluster.sh(host, 'ip -o address show dev lo')
        stage.expect(!lo.includes(GATEWAY), `${host} accepts packets for the gateway`)
      }
      // The daemon either refuses to start with a sentence, or runs and warns.
      if (cluster.lab.daemonRunning('h2')) await warned(stage, 'h2', GATEWAY)
      await restore()
      await stage.untilRecovered()
    },
  },
  {
    name: 'same-vip-and-name',
    title: 'two nodes have the same VIP, and two the same name: each VIP has one owner, all serve, and status warns',
    rows: ['planned', 'announcers', 'bytes'],
    async run(stage) {
      const { cluster } = stage
      const own = cluster.addressesOf('h2')
      const twice = cluster.vipOf('h1')
      stage.mark('h2 also lists the VIP of h1, and is renamed to h4')
      const restore = await restartWith(stage, 'h2', { published: [...own, twice], name: 'h4' })
      await stage.until('h1 can redirect to two nodes named h4', async () => {
        const peers = await cluster.lab.peers('h1')
        return peers.filter(({ name, eligible }) => name === 'h4' && eligible).length === 2
      })
      await pause(4_000)
      await warned(stage, 'h3', twice)
      await warned(stage, 'h1', 'named h4')
      await restore()
      await stage.untilRecovered()
    },
  },
  {
    name: 'clock-jumps',
    title: "a daemon's wall clock jumps one hour forward and two hours back: no effect",
    rows: ['planned', 'announcers', 'bytes'],
    async run(stage) {
      const { cluster } = stage
      await extendRestartLease(stage, 'h2')
      await cluster.lab.terminateDaemon('h2')
      stage.afterwards(async () => {
        await cluster.restartDaemon('h2')
        await stage.untilRecovered()
      })
      const set = await startWithClock(cluster, 'h2')
      await cluster.untilWhole()
      const deaths = await stage.deathsDuring(async () => {
        for (const seconds of [3_600, -3_600, 0]) {
          stage.mark(`the clock of h2 is ${seconds} s off`)
          await set(seconds)
          await pause(4_000)
        }
      })
      stage.expect(deaths.length === 0, `falsely declared dead: ${deaths.join(', ')}`)
    },
  },
  {
    name: 'disk-full',
    title: "a daemon's disk is full: it keeps running, and can restart",
    rows: ['planned', 'announcers', 'bytes'],
    async run(stage) {
      const { cluster } = stage
      await extendRestartLease(stage, 'h3')
      await cluster.lab.killDaemon('h3', 'SIGTERM')
      const disk = await startOnSmallDisk(cluster, 'h3')
      stage.afterwards(async () => {
        await cluster.lab.terminateDaemon('h3')
        await disk.remove()
        await cluster.startDaemon('h3')
      })
      await cluster.untilWhole()
      stage.mark('the disk of h3 is full')
      disk.fill()
      // The restart of a member gives the daemon something to write: members are remembered.
      await crashDaemon(cluster, 'h5', true)
      await pause(4_000)
      stage.expect(cluster.lab.daemonRunning('h3'), 'the daemon with the full disk exited')
      await warned(stage, 'h3', 'is free in')
      await cluster.untilMembers()
      await crashDaemon(cluster, 'h3', true)
      await stage.untilRecovered()
    },
  },
  {
    name: 'no-descriptors',
    title: 'a daemon runs out of file descriptors for 6 s: existing connections survive',
    rows: ['planned', 'announcers', 'bytes'],
    async run(stage) {
      const { cluster } = stage
      stage.mark('h2 runs out of file descriptors')
      const lift = await exhaustDescriptors(cluster, 'h2')
      stage.afterwards(lift)
      await pause(6_000)
      stage.expect(cluster.lab.daemonRunning('h2'), 'the daemon without file descriptors exited')
      await lift()
      // The daemon could not be asked while it lacked descriptors; it warns of that for a while.
      if (cluster.lab.daemonRunning('h2')) await warned(stage, 'h2', 'file descriptor')
      else await cluster.startDaemon('h2')
      await stage.untilRecovered()
    },
  },
  {
    name: 'older-version',
    title: 'a node runs the previous release: it serves connections, and is then upgraded',
    rows: ['announcers', 'bytes'],
    avoids: 'h5',
    async run(stage) {
      const { cluster } = stage
      stage.mark(`h5 runs ${PREVIOUS_RELEASE}`)
      const restore = await restartWith(stage, 'h5', undefined, () =>
        cluster.startDaemon('h5', olderDaemon(cluster.directory('older'))),
      )
      await cluster.untilMembers()
      await stage.client.untilMoving()
      const sinceMs = stage.mark('its neighbor h4 is killed')
      await crashDaemon(cluster, 'h4', false)
      await stage.untilSeen('h4', ['dead'])
      await pause(Math.max(0, sinceMs + 4_000 - Date.now()))
      await cluster.startDaemon('h4')
      await cluster.untilMembers()
      await restore()
      await stage.untilRecovered()
    },
  },
]

async function warned({ cluster }: Stage, host: string, words: string): Promise<void> {
  await eventually(
    `a warning of ${host} with "${words}"`,
    async () => (await cluster.lab.status(host)).warnings,
    (warnings) => warnings.some((text) => text.includes(words)),
  )
}
