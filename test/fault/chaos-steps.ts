/** Injects and reverts one chaos step, and records the outages that it causes. chaos.ts evaluates the effect. */
import { eventually } from '../patience.ts'
import { PATIENCE_MS, type StepContext } from './chaos-checks.ts'
import { ISOLATION_MS_MAX } from '../../lab/invariants/outages.ts'
import { MORTAL, type Step, type StepKind } from './chaos-plan.ts'
import * as scripted from './chaos-scripts.ts'
import { pause } from './cluster.ts'
import {
  between,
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
import { bootHost, crashDaemon, cutHost, harmWorker, killHost, plugHost, saturateCpu } from './inject-process.ts'

const FLAP_EVERY_MS = 500
const OTHER_MAC = '02:64:70:72:0f:fe'
/** Delay of gossip after a fault, as when TCP waits for its next retransmission. */
const LATE_GOSSIP_MS = 1_500

type Act = (context: StepContext, step: Step) => Promise<void>
type Inject = (context: StepContext, step: Step) => Promise<() => Promise<void>>

/** Makes an act of a fault that lasts for the step's duration. */
const during =
  (inject: Inject): Act =>
  async (context, step) => {
    const beganMs = Date.now()
    const undo = await inject(context, step)
    await pause(step.durationMs)
    const { heals } = context.cluster
    const known = heals.length
    context.ledger.changed()
    await undo()
    // A starved test process learns late that the fault is over.
    for (const heal of heals.slice(known)) heal.fromMs = beganMs + step.durationMs
  }

/** Makes a fault count as a partition: a VIP may have two owners shortly afterwards. */
const healing =
  (inject: Inject): Inject =>
  async (context, step) => {
    const undo = await inject(context, step)
    return async () => {
      await undo()
      context.cluster.healed()
    }
  }

/** Makes an act of a fault that isolates a host. It is an outage only if its measured duration is too long. */
const isolating =
  (inject: Inject, hostOf = ({ host }: Step) => host): Act =>
  async (context, step) => {
    const fromMs = Date.now()
    await during(inject)(context, step)
    const toMs = Date.now()
    const isLong = toMs - fromMs > ISOLATION_MS_MAX
    context.ledger.history.outages.push({ host: hostOf(step), what: isLong ? 'host' : 'ineligible', fromMs, toMs })
    if (isLong && step.durationMs <= ISOLATION_MS_MAX)
      context.note(`the fault took up to ${toMs - fromMs} ms and counts as an outage`)
  }

const ACTS: Readonly<Record<StepKind, Act>> = {
  crash: ({ cluster }, { host }) => crashDaemon(cluster, host, true),
  'dead-daemon': during(async ({ cluster }, { host }) => {
    await crashDaemon(cluster, host, false)
    return () => cluster.startDaemon(host)
  }),
  freeze: during(
    healing(async ({ cluster }, { host }) => {
      await cluster.lab.killDaemon(host, 'SIGSTOP')
      return () => cluster.lab.killDaemon(host, 'SIGCONT')
    }),
  ),
  restart: ({ cluster }, { host }) => cluster.restartDaemon(host),
  drain: async ({ cluster }, { host, durationMs }) => {
    await cluster.dpr(host, 'node', 'drain', '--timeout', `${Math.ceil(durationMs / 1_000)}s`)
    await cluster.dpr(host, 'node', 'undrain')
  },
  policy: async ({ cluster }, { host, policy, durationMs }) => {
    await cluster.dpr(host, 'policy', 'set', policy)
    await pause(durationMs)
    await cluster.dpr(host, 'policy', 'set', cluster.lab.spec.policy)
  },
  worker: async ({ cluster }, { host }) => {
    await harmWorker(cluster, host, 'end')
    const hasExited = () => !cluster.lab.daemonRunning(host)
    await eventually(`the daemon of ${host} exits`, hasExited, Boolean, { withinMs: PATIENCE_MS })
    await cluster.startDaemon(host)
  },
  server: during(async ({ cluster, ledger }, { host }) => {
    const over = ledger.outage(host, 'server')
    await cluster.lab.killServer(host)
    return () => cluster.lab.startServer(host).finally(over)
  }),
  cut: isolating(async ({ cluster }, { host }) => {
    await cutHost(cluster, host)
    return () => plugHost(cluster, host)
  }),
  power: during(async ({ cluster, ledger }, { host }) => {
    const over = ledger.outage(host, 'host')
    await killHost(cluster, host)
    return () => bootHost(cluster, host).finally(over)
  }),
  split: isolating(({ cluster }, { host }) => split(cluster, [host])),
  'split-segments': isolating(
    ({ cluster }) => splitSegments(cluster),
    () => 'h4',
  ),
  dumb: during(async ({ cluster }, { host, durationMs }) => {
    const unmute = cluster.mute(host)
    const undo = await drop(cluster, [{ host, direction: 'from', match: MATCH.everything, forMs: durationMs }])
    return () => undo().finally(unmute)
  }),
  deaf: during(
    healing(({ cluster }, { host, durationMs }) =>
      drop(cluster, [{ host, direction: 'to', match: MATCH.everything, forMs: durationMs }]),
    ),
  ),
  loss: during(({ cluster }, { percent }) => lose(cluster, [...cluster.running], percent)),
  flap: ({ cluster, ledger }, { host, durationMs }) => {
    const changes = setInterval(() => ledger.changed(), FLAP_EVERY_MS)
    const times = Math.max(2, Math.round(durationMs / FLAP_EVERY_MS))
    return flap(cluster, host, times, FLAP_EVERY_MS).finally(() => clearInterval(changes))
  },
  gossip: during(healing(({ cluster }, { host }) => blockGossip(cluster, host))),
  datapath: during(({ cluster }, { host }) => blockDatapath(cluster, host)),
  mac: during(
    healing(async ({ cluster }, { host }) => {
      await changeMac(cluster, host, OTHER_MAC)
      cluster.healed()
      return () => changeMac(cluster, host, cluster.lab.host(host).mac)
    }),
  ),
  cpu: (_context, { durationMs }) => saturateCpu(durationMs),
  'many-killed': during(async ({ cluster }) => {
    await Promise.all(MORTAL.map((host) => crashDaemon(cluster, host, false)))
    return async () => {
      for (const host of MORTAL) await cluster.startDaemon(host)
    }
  }),
  'gossip-and-ping': during(healing(({ cluster }, { host }) => blockGossip(cluster, host, [MATCH.ping]))),
  'late-gossip': during(async ({ cluster }, { host, peer, durationMs }) => {
    const unmute = cluster.mute(host)
    const gossip = `ip daddr ${cluster.lab.host(peer).address} ip protocol tcp`
    const undo = await drop(cluster, [
      { host, direction: 'from', match: MATCH.everything, forMs: durationMs },
      { host, direction: 'from', match: gossip, forMs: durationMs + LATE_GOSSIP_MS },
    ])
    return async () => {
      unmute()
      await pause(LATE_GOSSIP_MS)
      await undo()
      cluster.healed()
    }
  }),
  partial: during(
    healing(({ cluster }, { host, peer }) =>
      drop(cluster, [...between(cluster, host, peer), ...between(cluster, peer, host)]),
    ),
  ),
  'one-way': during(healing(({ cluster }, { host, peer }) => drop(cluster, between(cluster, host, peer)))),
  reassign: async ({ cluster }, { host }) => {
    const { api, network } = cluster.cloud!
    const elsewhere = cluster.addresses().filter((address) => network.receiverOf(address) !== host)
    for (const address of elsewhere) await api.reassign(address, host)
  },
  'api-outage': async (context, step) => {
    const { api } = context.cluster.cloud!
    api.setFault('outage')
    await ACTS.drain(context, step)
    api.setFault(undefined)
  },
  'restart-all': scripted.restartAll,
  'deaf-long': scripted.receiveNothing,
  'power-all': scripted.powerFailure,
  stop: scripted.stopAndStart,
  'host-death': scripted.hostDeath,
  'vanished-clients': scripted.vanishClients,
  reinstall: scripted.reinstall,
  'reinstall-renamed': scripted.reinstall,
  forget: scripted.forgetRestarting,
  'busy-start': scripted.startUnderOverload,
}

export async function carryOut(context: StepContext, step: Step): Promise<void> {
  const main = ACTS[step.kind](context, step)
  // A failure of the main act is reported by the await below, also when the companion fails first.
  main.catch(() => undefined)
  if (step.crashToo !== undefined) {
    await pause(step.durationMs / 2)
    context.ledger.changed()
    await crashDaemon(context.cluster, step.crashToo, true)
  }
  await main
}
