/** What operators do to a simulated site. They use signals and the control API, as the commands do. */
import { NodeError } from '../../../node/base/errors.ts'
import type { DrainJson } from '../../../node/base/schema/drain-api.ts'
import { DeployClient } from '../../../node/interfaces/api/deploy-client.ts'
import { addressesOf } from '../spec.ts'
import { outage } from './faults.ts'
import { onAllNodes, type StepContext, type StepType } from './step.ts'

const SERVER_RESTART_MS = 1_000
/** Time beyond its drain after which the operator interrupts a deploy. */
const DEPLOY_PATIENCE_MS = 20_000
const PROMOTION_MS = 500
/** Time for a running daemon to notice that the role of its database has changed. */
const CHECKED_MS = 3_000
const POLL_MS = 100

export const OPERATIONS = {
  restart: { text: 'the daemon of NODE restarts', run: restart },
  drain: { text: 'NODE is drained', run: (context) => maintain(context, drain) },
  deploy: { text: 'a deploy restarts the server of NODE', run: (context) => maintain(context, deploy) },
  stop: { text: 'NODE is stopped', run: (context) => maintain(context, stop) },
  'restart-all': onAllNodes('all daemons restart', restart),
  'stop-all': onAllNodes('all nodes are stopped', (context) => maintain(context, stop)),
  reload: { text: 'NODE reloads with another capacity', run: reload },
  switchover: { text: 'the database of NODE becomes the primary', run: switchOver },
  'old-primary': {
    text: 'the database fails over from NODE to PEER, and returns as a second primary',
    run: returnAsPrimary,
  },
  'remove-service': { text: 'all nodes reload without ftp', run: removeService },
  reassign: {
    text: 'the operator assigns the first floating IP to NODE',
    run: ({ site, node }) => site.cloud.assign(addressesOf(site.world.spec)[0]!, node.name),
  },
  // The run holds the node's daemon until this step.
  join: { text: 'NODE joins', run: untilServing },
} satisfies Record<string, StepType>

function isServing({ node: { daemon } }: StepContext): boolean {
  return daemon?.isReady === true && daemon.process.state === 'running'
}

async function untilServing(context: StepContext): Promise<void> {
  await context.site.until(`${context.node.name} serves`, () => isServing(context))
}

async function restart(context: StepContext): Promise<void> {
  const { site, node } = context
  const { daemon } = node
  const end = site.world.spec.datapath === 'tun' ? outage(context, 'ineligible') : undefined
  daemon?.signal('SIGTERM')
  await site.until(`${node.name} has a new daemon`, () => node.daemon !== daemon)
  await untilServing(context)
  end?.()
}

/** Runs a command, which the daemon may refuse or miss. @returns whether it succeeded */
async function attempt({ site, node }: StepContext, command: Promise<unknown>): Promise<boolean> {
  try {
    await command
    return true
  } catch (error) {
    if (!(error instanceof NodeError)) throw error
    site.world.timeline.add('step', `${node.name}: ${error.message}`)
    return false
  }
}

/** Takes a node out of service, and ensures that it is undrained afterwards. */
async function maintain(context: StepContext, work: (context: StepContext) => Promise<void>): Promise<void> {
  const { site, node } = context
  await site.until(`the earlier maintenance of ${node.name} ends`, () => !node.isDrained)
  node.isDrained = true
  await untilServing(context)
  await work(context)
  await untilServing(context)
  await site.until(`${node.name} is undrained`, () =>
    node.daemon!.post('/v1/undrain').then(
      () => true,
      () => false,
    ),
  )
  node.isDrained = false
}

/** A reboot ends a drain, and therefore this step. */
async function drain(context: StepContext): Promise<void> {
  const { site, node, durationMs } = context
  const { bootId } = node
  if (!(await attempt(context, node.daemon!.post('/v1/drain')))) return
  for (let leftMs = durationMs; leftMs > 0 && node.bootId === bootId; leftMs -= POLL_MS)
    await site.pass(Math.min(leftMs, POLL_MS))
}

/** A deploy may cost connections only if its drain has timed out, after the step's duration. */
async function deploy(context: StepContext): Promise<void> {
  const { site, node, durationMs } = context
  const giveUpMs = site.world.scheduler.now() + durationMs + DEPLOY_PATIENCE_MS
  let end: (() => void) | undefined
  let local = 0
  const run = async () => {
    const start = node.kill('server')
    await site.pass(SERVER_RESTART_MS)
    start()
    return { exitCode: 0, text: 'succeeded' }
  }
  const client = new DeployClient({
    id: `${node.name} ${giveUpMs}`,
    post(body) {
      if (body.step === 'run' && local > 0) end ??= outage(context, 'server')
      return node.daemon!.post('/v1/deploy', body)
    },
    countLocal: async () => (local = (await node.daemon!.get<DrainJson>('/v1/drain').catch(asControlFailure)).local),
    pause: () => site.pass(250),
    nowMs: site.world.scheduler.now,
    command: {
      run,
      get interruptedBy() {
        return site.world.scheduler.now() > giveUpMs ? 'SIGINT' : undefined
      },
    },
    force: false,
    drainMs: durationMs,
    healthMs: 30_000,
    say(text) {
      if (text === 'draining') site.world.history.proceed()
      site.world.timeline.add('step', `${node.name}: ${text}`)
    },
  })
  await attempt(context, client.run())
  end?.()
}

/** A daemon cannot count until its datapath is open. The control client reports that response like this. */
function asControlFailure(cause: unknown): never {
  throw cause instanceof NodeError ? cause : new NodeError('E_CONTROL_FAILED', String(cause), { cause })
}

async function stop(context: StepContext): Promise<void> {
  const { site, node, durationMs } = context
  const daemon = node.daemon!
  const undos = [outage(context, 'stop'), node.hold('daemon')]
  const drainMs = Math.round(durationMs / 4)
  if (await attempt(context, daemon.post('/v1/stop', { drainMs }))) {
    node.stopsMs = site.world.scheduler.now() + drainMs
    await site.until(`${node.name} has stopped`, () => daemon.process.state === 'exited')
    node.stopsMs = Infinity
    const started = site.world.history.begin(`${node.name} has stopped`, {
      moves: { address: 0, role: 0 },
      mayStall: true,
    })
    await site.pass(durationMs)
    started()
  }
  for (const undo of undos) undo()
}

async function reload(context: StepContext): Promise<void> {
  const { node } = context
  await untilServing(context)
  node.config = { ...node.config, capacity: node.config['capacity'] === 1 ? 3 : 1 }
  node.daemon!.signal('SIGHUP')
}

async function switchOver(context: StepContext): Promise<void> {
  const { site, node } = context
  const demoted = site.nodes.filter((other) => other !== node && other.isPrimary)

  for (const old of demoted) void demote({ ...context, node: old })
  await site.pass(PROMOTION_MS)
  for (const one of site.nodes) one.isPrimary = one === node
  await site.pass(CHECKED_MS)
}

/** Only the node's daemon ends the sessions of a demoted database, so the outage lasts until that has run its checks. */
async function demote(context: StepContext): Promise<void> {
  const { site, node } = context
  const end = outage(context, 'server', ['db'])
  node.isPrimary = false
  for (let ranMs = 0; ranMs < PROMOTION_MS + CHECKED_MS; ranMs = isServing(context) ? ranMs + POLL_MS : 0)
    await site.pass(POLL_MS)
  end()
}

/** A restarted Redis calls itself master until Sentinel demotes it, here after the step's duration. */
async function returnAsPrimary(context: StepContext): Promise<void> {
  const { site, node, peer, durationMs } = context
  const undos = [outage(context, 'server'), node.kill('server')]
  await site.pass(CHECKED_MS)
  peer.isPrimary = true
  await site.pass(2 * CHECKED_MS)
  for (const undo of undos) undo()
  await site.pass(durationMs)
  await demote(context)
}

/** The service stays removed, and its connections may be lost. */
async function removeService(context: StepContext): Promise<void> {
  for (const node of context.site.nodes) {
    await untilServing({ ...context, node })
    outage({ ...context, node }, 'server', ['ftp'])
    const services = (node.config['services'] as { name: string }[]).filter(({ name }) => name !== 'ftp')
    node.config = { ...node.config, services }
    node.daemon!.signal('SIGHUP')
  }
  await context.site.pass(context.durationMs)
}
