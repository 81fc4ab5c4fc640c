/** Injects and reverts one chaos step. chaos.ts evaluates the effect. */
import { pause, type FaultCluster } from './cluster.ts'
import { MORTAL, type Step, type StepKind } from './chaos-plan.ts'
import {
  blockDatapath,
  blockGossip,
  changeMac,
  drop,
  flap,
  lose,
  MATCH,
  split,
  splitSegments,
} from './inject-network.ts'
import {
  bootHost,
  crashDaemon,
  cutHost,
  freezeDaemon,
  harmWorker,
  killHost,
  killServer,
  plugHost,
  saturateCpu,
  startServer,
} from './inject-process.ts'

/** Longest isolation that surely costs no connections: after more, their host is silent for good, as far as anybody can tell. */
const SURE_MS = 4_000
const FLAP_EVERY_MS = 500
const OTHER_MAC = '02:64:70:72:0f:fe'

type Act = (cluster: FaultCluster, step: Step) => Promise<void>

/** Makes an act of a fault that is there for a time. */
const during =
  (start: (cluster: FaultCluster, step: Step) => Promise<() => Promise<void>>): Act =>
  async (cluster, step) => {
    const undo = await start(cluster, step)
    try {
      await pause(step.durationMs)
    } finally {
      await undo()
    }
  }

const ACTS: Readonly<Record<StepKind, Act>> = {
  crash: (cluster, { host }) => crashDaemon(cluster, host, true),
  'dead-daemon': during(async (cluster, { host }) => {
    await crashDaemon(cluster, host, false)
    return () => cluster.startDaemon(host)
  }),
  freeze: async (cluster, { host, durationMs }) => {
    await freezeDaemon(cluster, host, durationMs)
    cluster.healed()
  },
  restart: (cluster, { host }) => cluster.restartDaemon(host),
  drain: async (cluster, { host, durationMs }) => {
    await cluster.dpr(host, 'node', 'drain', '--timeout', `${Math.ceil(durationMs / 1_000)}s`)
    await cluster.dpr(host, 'node', 'undrain')
  },
  policy: async (cluster, { host, policy, durationMs }) => {
    await cluster.dpr(host, 'policy', 'set', policy)
    await pause(durationMs)
  },
  worker: async (cluster, { host }) => {
    await harmWorker(cluster, host, 'end')
    for (let i = 0; i < 100 && cluster.lab.daemonRunning(host); i++) await pause(50)
    if (!cluster.lab.daemonRunning(host)) await cluster.startDaemon(host)
  },
  server: during(async (cluster, { host }) => {
    await killServer(cluster, host)
    return () => startServer(cluster, host)
  }),
  cut: during(async (cluster, { host }) => {
    await cutHost(cluster, host)
    return () => plugHost(cluster, host)
  }),
  power: during(async (cluster, { host }) => {
    await killHost(cluster, host)
    return () => bootHost(cluster, host)
  }),
  split: during(async (cluster, { host, durationMs }) => {
    if (durationMs > SURE_MS) cluster.absent(host)
    const heal = await split(cluster, [host])
    return async () => {
      await heal()
      cluster.present(host)
    }
  }),
  'split-segments': during((cluster) => splitSegments(cluster)),
  dumb: during(async (cluster, { host }) => {
    const unmute = cluster.mute(host)
    const undo = await drop(cluster, [{ host, direction: 'from', match: MATCH.everything }])
    return async () => {
      await undo()
      unmute()
    }
  }),
  deaf: during(async (cluster, { host }) => {
    const undo = await drop(cluster, [{ host, direction: 'to', match: MATCH.everything }])
    return async () => {
      await undo()
      cluster.healed()
    }
  }),
  loss: during((cluster, { percent }) => lose(cluster, [...cluster.running], percent)),
  flap: (cluster, { host, durationMs }) =>
    flap(cluster, host, Math.max(2, Math.round(durationMs / FLAP_EVERY_MS)), FLAP_EVERY_MS),
  gossip: during(async (cluster, { host }) => {
    const undo = await blockGossip(cluster, host)
    return async () => {
      await undo()
      cluster.healed()
    }
  }),
  datapath: during((cluster, { host }) => blockDatapath(cluster, host)),
  mac: during(async (cluster, { host }) => {
    const { mac } = cluster.lab.host(host)
    await changeMac(cluster, host, OTHER_MAC)
    cluster.healed()
    return async () => {
      await changeMac(cluster, host, mac)
      cluster.healed()
    }
  }),
  cpu: (_cluster, { durationMs }) => saturateCpu(durationMs),
  'many-killed': during(async (cluster) => {
    const all = MORTAL.filter((host) => cluster.running.has(host))
    await Promise.all(all.map((host) => crashDaemon(cluster, host, false)))
    return async () => {
      for (const host of all) await cluster.startDaemon(host)
    }
  }),
}

export async function carryOut(cluster: FaultCluster, step: Step): Promise<void> {
  const main = ACTS[step.kind](cluster, step)
  // A failure of the main act is reported by the await below, also when the companion fails first.
  main.catch(() => undefined)
  if (step.crashToo !== undefined) {
    await pause(step.durationMs / 2)
    await crashDaemon(cluster, step.crashToo, true)
  }
  await main
}
