/** `dpr node stop`: drains the node, hands over its VIPs and reverts its host changes, except the access lists. */
import { dirname } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { Command, Flags } from '@oclif/core'
import type { StatusJson, StopJson } from '../../../node/base/schema/control-api.ts'
import type { DrainJson } from '../../../node/base/schema/drain-api.ts'
import { CONTROL_SOCKET_DEFAULT, controlGet, controlPost } from '../../../node/interfaces/api/control-client.ts'
import { NodeError, errnoOf } from '../../../node/base/errors.ts'
import { liftLists, LISTS_TEXTS, listsFlags, observeLists, type ListsState } from '../../access-lists.ts'
import { dnsWaitOn, waitForDns } from '../../dns-wait.ts'
import { isInOwnContainer } from '../../own-container.ts'
import { milliseconds } from '../../quantities.ts'
import { socketFlags } from '../../socket-flags.ts'
import { drainText, progressOn } from './drain.ts'
import { jsonText } from '../../output.ts'

const POLL_MS = 200
const EXIT_POLL_MS = 20
const STATUS_MS = 1_000
/** Time allowed after the drain for the daemon to hand over its VIPs and revert its host changes. */
const UNDO_MS = 45_000

export const stopFlags = {
  timeout: Flags.string({ summary: 'how long to wait for connections, such as 30s or 5min', helpValue: 'TIME' }),
  'no-drain': Flags.boolean({ summary: 'do not wait for connections', exclusive: ['timeout'] }),
  'wait-for-dns': Flags.boolean({
    summary: "first wait until DNS failover has removed this node's IPs and their TTL has passed",
    exclusive: ['no-drain'],
  }),
  'dns-ttl': Flags.string({
    summary: "TTL to wait for; default: the record's TTL, or 60s with a hook",
    helpValue: 'TIME',
    dependsOn: ['wait-for-dns'],
  }),
}

export default class NodeStop extends Command {
  static override summary = 'Drain this node and stop the daemon until its next start or boot.'
  static override description =
    'Drains the node, waits for its connections (at most exits.drainTimeoutMs or --timeout), hands over its VIPs, ' +
    'and reverts its changes to the host. If no daemon is running, waits for the connections that the kernel still ' +
    'handles and cleans up after the last daemon. Exits with 0 if no connections were dropped. To keep the node ' +
    'from rejoining at the next boot, use dpr node remove. The access lists stay in force.'
  static override examples = [
    '<%= config.bin %> node stop',
    '<%= config.bin %> node stop --timeout 5min',
    '<%= config.bin %> node stop --wait-for-dns',
    '<%= config.bin %> node stop --no-drain',
  ]
  static override flags = { ...stopFlags, ...listsFlags, ...socketFlags }

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeStop)
    const directory = dirname(flags.socket)
    const isLifting = flags['lift-access-lists']
    if (!isLifting) await refuseToExposeServers(directory)
    const stopped = await stopNode(this, flags)
    const lists = await (isLifting ? liftLists(directory) : observeLists(directory))
    if (flags.json) this.log(jsonText({ daemon: stopped.daemonRan, left: stopped.left ?? null, accessLists: lists }))
    else {
      this.log(resultText(stopped, lists))
      const isAtBoot =
        flags.socket === CONTROL_SOCKET_DEFAULT &&
        (await import('../../../node/host/boot/systemd-unit.ts')).startsAtBoot()
      const start = isInOwnContainer() ? 'its container is restarted, also by a reboot' : 'its daemon starts again'
      const when = isAtBoot ? 'at the next boot' : `when ${start}`
      if (isAtBoot || stopped.daemonRan)
        this.log(`this node rejoins the cluster ${when}; dpr node remove removes it permanently`)
    }
    failIfCut(this, stopped)
  }
}

interface StopOptions {
  socket: string
  json: boolean
  timeout?: string | undefined
  'no-drain': boolean
  'wait-for-dns': boolean
  'dns-ttl'?: string | undefined
}

interface Stopped {
  daemonRan: boolean
  /** Whether a killed or failed daemon had left host changes behind. */
  wasLeft: boolean
  /** The last drain status. */
  left: DrainJson | undefined
}

interface StopLog {
  info: () => void
  warn: (fields: object, message: string) => void
}

/** Drains the node, stops the daemon if one is running, and reverts the host changes. */
export async function stopNode(command: Pick<Command, 'log' | 'warn'>, flags: StopOptions): Promise<Stopped> {
  const { socket } = flags
  const log: StopLog = { info: () => undefined, warn: (_fields, message) => command.warn(message) }
  const params = drainParameters(flags['no-drain'], flags.timeout)
  const { answerUnlessGone, undoStoppedHost } = await import('../../../node/daemon/stopped-host.ts')
  const { isInstanceAlive, watchInstance } = await import('../../../node/host/process/single-instance.ts')
  await warnBeforeStop(command, socket)
  if (flags['wait-for-dns']) {
    const ttlMs = flags['dns-ttl'] === undefined ? undefined : milliseconds('dns-ttl', flags['dns-ttl'])
    const say = flags.json ? () => undefined : (text: string) => command.log(text)
    await answerUnlessGone(() => waitForDns(dnsWaitOn(socket), ttlMs, say))
  }
  const ask = () => answerUnlessGone(() => controlPost<StopJson>(socket, '/v1/stop', params))
  // It is not an error if no daemon is running.
  let asked = await ask()
  let left = asked === undefined ? await finished(dirname(socket), log, params.drainMs, flags.json) : undefined
  // A daemon may have started in the meantime.
  if (asked === undefined && (await isInstanceAlive())) asked = await ask()
  if (asked !== undefined) {
    const isRunning = watchInstance(asked.pid)
    left = await follow(socket, asked, flags.json)
    await untilExited(isRunning)
  }
  const wasLeft = await undoStoppedHost(dirname(socket), log, UNDO_MS)
  return { daemonRan: asked !== undefined, wasLeft, left }
}

/** A host that shuts down stops anyway, and must still drain. @throws NodeError E_LISTS_NOT_HELD */
async function refuseToExposeServers(directory: string): Promise<void> {
  const { secureAccessLists } = await import('../../../node/daemon/stopped-host.ts')
  await secureAccessLists(directory).catch(async (error: unknown) => {
    const { isHostShuttingDown } = await import('../../../node/host/linux/process.ts')
    if (!(await isHostShuttingDown())) throw error
  })
}

async function warnBeforeStop(command: Pick<Command, 'warn'>, socket: string): Promise<void> {
  // A hung or absent daemon must not delay the stop.
  const status = await controlGet<StatusJson>(socket, '/v1/status', STATUS_MS).catch(() => undefined)
  // These warnings say why a move or a service will fail, and disappear with the daemon.
  for (const { code, text } of status?.conditions ?? []) {
    if (code === 'provider-unusable' || code === 'drain-last-resort' || code.startsWith('floating-ip-'))
      command.warn(text)
  }
  for (const { service, role } of status?.services ?? []) {
    if (role === 'primary')
      command.warn(`this node is the primary of ${service}, whose clients will be refused until a switchover`)
  }
}

/** Warns about VIPs without an owner. @throws NodeError E_STOP_CUT if connections were dropped */
export function failIfCut(command: Pick<Command, 'warn'>, { left }: Stopped): void {
  if (left === undefined) return
  if (left.untaken.length > 0) command.warn(`no peer has taken over ${left.untaken.join(', ')}`)
  if (left.local + left.redirected > 0) throw new NodeError('E_STOP_CUT', `dropped: ${drainText(left)}`)
}

/** Polls a stopping daemon until its socket is gone. @returns the last drain status */
export async function follow(socket: string, { drainMs }: StopJson, isQuiet: boolean): Promise<DrainJson | undefined> {
  const progress = isQuiet ? undefined : progressOn(process.stdout)
  let endMs = performance.now() + drainMs + UNDO_MS
  let last: DrainJson | undefined
  while (performance.now() < endMs) {
    try {
      last = await controlGet<DrainJson>(socket, '/v1/drain')
      progress?.show(last)
      // A floating IP may take minutes to move. The daemon limits that wait.
      if (!last.ended && last.untaken.length > 0) endMs = Math.max(endMs, performance.now() + UNDO_MS)
    } catch (error) {
      if (!['E_SOCKET_UNREACHABLE', 'E_CONTROL_FAILED'].includes(errnoOf(error) ?? '')) throw error
      if (errnoOf(error) === 'E_SOCKET_UNREACHABLE') break
    }
    await sleep(POLL_MS)
  }
  progress?.end()
  return last
}

/** The control socket closes before the cleanup has ended. @throws NodeError E_CONTROL_FAILED */
async function untilExited(isRunning: () => Promise<boolean>): Promise<void> {
  for (const endMs = performance.now() + UNDO_MS; await isRunning(); await sleep(EXIT_POLL_MS)) {
    if (performance.now() >= endMs)
      throw new NodeError('E_CONTROL_FAILED', 'the daemon has accepted the stop, but is still running')
  }
}

/**
 * Waits for the connections that the kernel still handles after the daemon has exited.
 * @returns the remaining connections, if any
 */
async function finished(
  directory: string,
  log: StopLog,
  drainMs: number | undefined,
  isQuiet: boolean,
): Promise<DrainJson | undefined> {
  const { waitForConnections } = await import('../../../node/daemon/stopped-host.ts')
  const progress = isQuiet ? undefined : progressOn(process.stdout)
  const local = await waitForConnections(directory, log, drainMs, (count) => progress?.show(withoutDaemon(count)))
  progress?.end()
  return local === 0 ? undefined : withoutDaemon(local)
}

function withoutDaemon(local: number): DrainJson {
  const nobody = { redirected: 0, announces: [], untaken: [], takers: [] }
  return { draining: true, forMs: null, stopping: true, ended: true, local, ...nobody }
}

function drainParameters(noDrain: boolean, timeout: string | undefined): { drainMs?: number } {
  if (noDrain) return { drainMs: 0 }
  return timeout === undefined ? {} : { drainMs: Math.round(milliseconds('timeout', timeout)) }
}

export function resultText({ daemonRan, wasLeft }: Stopped, lists?: ListsState): string {
  const reverted = `changes to the host were reverted${lists === 'kept' ? ', except the access lists' : ''}`
  const idle = wasLeft ? `no daemon was running; its leftover ${reverted}` : 'no daemon is running'
  const text = daemonRan ? `daemon stopped; all ${reverted}` : idle
  return lists === undefined ? text : `${text}\n${LISTS_TEXTS[lists]}`
}
