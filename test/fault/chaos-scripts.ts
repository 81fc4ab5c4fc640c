/** The chaos steps that have several phases or checks of their own. */
import { readdirSync, readFileSync, rmSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { describeError } from '../../lab/errors.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { controlPost } from '../../node/interfaces/api/control-client.ts'
import { eventually } from '../patience.ts'
import {
  expectFailover,
  expectNoFalseDeaths,
  openSockets,
  PATIENCE_MS,
  TimeLimit,
  untilStarted,
  type StepContext,
} from './chaos-checks.ts'
import { listed } from './chaos-ledger.ts'
import { ALL, MORTAL, type Step } from './chaos-plan.ts'
import { pause } from './cluster.ts'
import { drop, MATCH, split } from './inject-network.ts'
import { bootHost, killHost, startBusyLoops } from './inject-process.ts'

/** A node that receives nothing stops announcing its VIPs within this time. */
const WITHDRAW_MS = 3_000
/** After a power failure, the VIPs of a node that stays off fail over within this time of the other daemons' start. */
const COLD_FAILOVER_MS = 10_000
/** After the receiver of a floating IP has lost power, another node calls the provider's API within this time. */
const API_CALL_MS = 3_000
/** In node-IP mode, the connections of a dead or stopped entry node are closed within this time. */
const CLOSE_MS = 10_000
/** After a partition, a node closes the connections of vanished clients within this time. */
const VANISHED_MS = 25_000
/** A reinstalled node redirects within this time of its start. It gets about one new connection per second. */
const REDIRECT_MS = 20_000
const VANISHING_CLIENTS = 32
/** The default of `exits.restartLeaseMs`. */
const RESTART_GRACE_MS = 10_000
/** A stall of this length during a restart is not the delay of a starved server. */
const RESTART_STALL_MS = 5_000

export async function restartAll(
  { cluster, client, ledger, violated }: StepContext,
  { host, durationMs }: Step,
): Promise<void> {
  const { datapath } = await cluster.lab.status(host)
  await Promise.all(ALL.map((name) => cluster.lab.killDaemon(name, 'SIGTERM')))
  await cluster.startDaemon(host)
  await untilStarted(cluster, host)
  await pause(durationMs)
  // The other modes withdraw a node's VIPs after the restart grace period, and the TUN datapath needs its daemon.
  if (cluster.mode === 'node-ip' && datapath === 'bpf') {
    const report = client.seconds.at(-1)!
    const lagMs = client.seconds.slice(-10).reduce((sum, { lagMsMax }) => sum + lagMsMax, 0)
    const stalls = ledger.hung(report, report.atMs - RESTART_STALL_MS - lagMs)
    if (stalls.length > 0)
      violated(`${stalls.length} connections stall during the restart:${ledger.describeStalls(stalls)}`)
  }
  for (const name of cluster.others(host)) await cluster.startDaemon(name)
}

export async function receiveNothing(context: StepContext, { host, durationMs }: Step): Promise<void> {
  const { cluster, ledger, violated } = context
  const over = ledger.outage(host, 'host')
  const undo = await drop(cluster, [{ host, direction: 'to', match: MATCH.everything }])
  const fromMs = Date.now()
  const limit = new TimeLimit(cluster, WITHDRAW_MS)
  await pause(WITHDRAW_MS)
  const withdrawnMs = limit.endMs()
  await pause(durationMs - WITHDRAW_MS)
  await expectFailover(context, host)
  const late = cluster.observer.announcements.findLast(({ port, atMs }) => port === host && atMs > withdrawnMs)
  if (late !== undefined && cluster.mode === 'floating-vip') {
    violated(`${host} still announced ${late.address} ${Math.round(late.atMs - fromMs)} ms after it stopped receiving`)
  }
  const healingMs = Date.now()
  await undo()
  cluster.heals.push({ fromMs: healingMs, toMs: Date.now() })
  over()
}

export async function powerFailure(context: StepContext, { host, durationMs }: Step): Promise<void> {
  const { cluster, ledger } = context
  const over = new Map<string, () => void>(ALL.map((name) => [name, ledger.outage(name, 'host')]))
  const boot = (name: string) => bootHost(cluster, name).finally(over.get(name))
  await Promise.all(ALL.map((name) => killHost(cluster, name)))
  const others = cluster.others(host)
  await Promise.all(others.map(boot))
  const startedMs = Math.max(...(await Promise.all(others.map((name) => untilStarted(cluster, name)))))
  let isTaken = true
  if (cluster.mode === 'floating-vip') {
    await new TimeLimit(cluster, COLD_FAILOVER_MS, startedMs).expect(
      context,
      `the VIPs of ${host} failed over`,
      async () => {
        const announced = (await Promise.all(others.map((name) => cluster.lab.status(name)))).flatMap(
          (s) => s.announces,
        )
        const missing = cluster.addressesOf(host).filter((address) => !announced.includes(address))
        isTaken = missing.length === 0
        return isTaken ? undefined : `no node announces ${missing.join(', ')}`
      },
    )
  }
  if (isTaken) await expectFailover(context, host)
  await pause(durationMs)
  await boot(host)
}

/** Runs `dpr node stop`. @returns a function that records the end of the outage */
async function stopNode({ cluster, ledger, violated }: StepContext, host: string): Promise<() => void> {
  const over = ledger.outage(host, 'stop')
  const logged = (): string => readFileSync(cluster.lab.paths(host).daemonLog, 'utf8')
  const before = logged().length
  const { code, stderr } = await cluster.dpr(host, 'node', 'stop', '--timeout', '2s')
  const hasExited = () => !cluster.lab.daemonRunning(host)
  await eventually(`the daemon of ${host} exits (${stderr.trim()})`, hasExited, Boolean, { withinMs: PATIENCE_MS })
  // E_STOP_CUT only reports that connections outlasted the short drain.
  if (code !== 0 && !stderr.includes('E_STOP_CUT'))
    violated(`dpr node stop on ${host} exited with code ${code}: ${stderr.trim()}`)
  // The command can succeed although the daemon's cleanup failed, because the command repeats the cleanup.
  else if (logged().includes('"event":"undo-failed"', before)) violated(`the daemon of ${host} failed to clean up`)
  return over
}

export async function stopAndStart(context: StepContext, { host, durationMs }: Step): Promise<void> {
  const { cluster, client, ledger } = context
  const before = ledger.redirectedBy(host)
  const over = await stopNode(context, host)
  if (cluster.mode === 'node-ip') {
    const flows = [...new Set([...before, ...ledger.redirectedBy(host)])]
    const limit = new TimeLimit(cluster, CLOSE_MS)
    await limit.expect(context, `the backend sockets of ${flows.length} connections were closed`, () =>
      openSockets(context, flows),
    )
    await limit.expect(context, 'their clients were reset', async () => {
      // A report from after this moment follows every RST that the client has received so far.
      const nowMs = Date.now()
      const reports = () => client.seconds.filter(({ atMs }) => atMs > nowMs).length
      await eventually('the load generator reports', reports, (count) => count >= 2, { everyMs: 200 })
      const open = flows.filter(({ id }) => !client.ended.has(id))
      return open.length === 0
        ? undefined
        : `${open.length} got no RST:${listed(open.map((flow) => ledger.describe(flow)))}`
    })
  }
  await pause(durationMs)
  await cluster.startDaemon(host)
  // Connections that open from now on are not affected by the stop.
  over()
}

export async function hostDeath(context: StepContext, { host, durationMs }: Step): Promise<void> {
  const { cluster, ledger } = context
  const over = ledger.outage(host, 'host')
  const network = cluster.cloud?.network
  const received = cluster.addresses().filter((address) => network?.receiverOf(address) === host)
  const earlierMoves = network?.moves.length
  await killHost(cluster, host)
  const off = pause(durationMs)
  // The lab's hook starts a Node.js process for each call, which is not DPR's time.
  if (network !== undefined && received.length > 0 && cluster.cloud?.name !== 'hook') {
    await new TimeLimit(cluster, API_CALL_MS).expect(context, 'the API was called', async () => {
      const moving = new Set(network.moves.slice(earlierMoves).map(({ address }) => address))
      const missing = received.filter((address) => !moving.has(address))
      return missing.length === 0 ? undefined : `no node has asked for ${missing.join(', ')}`
    })
  }
  if (cluster.mode === 'node-ip') {
    const flows = ledger.redirectedBy(host)
    const what = `the backend sockets of ${flows.length} connections were closed`
    await new TimeLimit(cluster, CLOSE_MS).expect(context, what, () => openSockets(context, flows))
  }
  await off
  await expectFailover(context, host)
  await bootHost(cluster, host)
  over()
}

export async function vanishClients(context: StepContext, { host, durationMs }: Step): Promise<void> {
  const { cluster, ledger } = context
  const load = { counts: { idle: VANISHING_CLIENTS }, replace: true }
  const clients = new SteadyClient(cluster.lab, cluster.addresses(), load, 1)
  try {
    await clients.untilOpen(PATIENCE_MS)
    const flows = [...clients.opened.values()].filter((flow) => flow.host === host && !clients.ended.has(flow.id))
    const over = ledger.outage(host, 'host')
    const heal = await split(cluster, [host])
    // The RSTs of the closed sockets cannot reach the partitioned host.
    await clients.kill()
    const endpoint = (address: string) => (address.includes(':') ? `[${address}]` : address)
    const filter = flows.map(({ address, port }) => `( sport = :${port} and dst ${endpoint(address)} )`).join(' or ')
    if (flows.length > 0) await cluster.sh('client', `ss -Ktn state all '${filter}'`)
    await pause(durationMs)
    const healingMs = Date.now()
    await heal()
    cluster.heals.push({ fromMs: healingMs, toMs: Date.now() })
    over()
    const what = `the sockets of ${flows.length} vanished clients were closed`
    await new TimeLimit(cluster, VANISHED_MS).expect(context, what, () => openSockets(context, flows))
  } finally {
    await clients.kill()
  }
}

export async function reinstall(context: StepContext, { kind, host, graceful, durationMs }: Step): Promise<void> {
  const { cluster, ledger } = context
  const { id } = await cluster.lab.status(host)
  const stopOver = graceful ? await stopNode(context, host) : undefined
  const over = ledger.outage(host, 'host')
  stopOver?.()
  await killHost(cluster, host)
  cluster.formerIds.add(id)
  const { state } = cluster.lab.paths(host)
  for (const name of readdirSync(state)) rmSync(join(state, name), { recursive: true })
  if (kind === 'reinstall-renamed') cluster.rename(host, `${host}-${cluster.formerIds.size}`)
  await pause(durationMs)
  await bootHost(cluster, host)
  over()
  // At this load, policy above-average has no reason to redirect.
  if (cluster.mode !== 'node-ip' || cluster.lab.spec.policy === 'above-average') return
  const startedMs = await untilStarted(cluster, host)
  await new TimeLimit(cluster, REDIRECT_MS, startedMs).expect(context, `${host} redirected a connection`, async () =>
    ledger.redirectedBy(host).some((flow) => flow.startedMs > startedMs) ? undefined : 'it serves all clients itself',
  )
}

export async function forgetRestarting({ cluster, violated, note }: StepContext, { host, peer }: Step): Promise<void> {
  const { socket } = cluster.lab.paths(peer)
  const { id } = await cluster.lab.status(host)
  const fromMs = Date.now()
  await cluster.lab.killDaemon(host, 'SIGTERM')
  // The request of `dpr peers forget`. On a busy machine, the command may need longer to start than the restart lasts.
  const refusal = await controlPost(socket, '/v1/peers/forget', { name: id }, PATIENCE_MS).then(
    () => undefined,
    describeError,
  )
  if (refusal !== undefined) note(`refused: ${refusal}`)
  else if (Date.now() - fromMs < RESTART_GRACE_MS) violated(`${peer} forgot ${host} without --force`)
  else {
    note('the request came after the restart grace period')
    await controlPost(socket, '/v1/peers/recall', { name: id }, PATIENCE_MS)
  }
  await cluster.startDaemon(host)
}

export async function startUnderOverload(context: StepContext, { durationMs }: Step): Promise<void> {
  const { cluster } = context
  const sinceMs = Date.now()
  const endLoops = startBusyLoops(2 * availableParallelism())
  try {
    await Promise.all(MORTAL.map((host) => cluster.restartDaemon(host)))
    await Promise.all(MORTAL.map((host) => untilStarted(cluster, host)))
    await pause(durationMs)
  } finally {
    endLoops()
  }
  await expectNoFalseDeaths(context, sinceMs)
}
