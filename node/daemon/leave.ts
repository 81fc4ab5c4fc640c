/**
 * Steps of a node before it goes, in this order; the undo list does the rest.
 *
 *     the record says draining ─▶ peers have heard it ─▶ nothing left ─▶ every address has a successor ─▶ clients are told
 *                                                    ╲               ╱ ╲                              ╱
 *                                  time is over, or nobody could serve   time is over, or nobody could take it
 *
 * Connections that are here finish first, as long as that makes sense and is wanted. Then, whatever was left, each published
 * address has a successor before this host gives it up: packets for connections that live elsewhere never meet a host that
 * knows nothing of them. A member that restarts at the moment counts as one that could. A second signal ends both waits.
 *
 * A restart only lets the peers hear of the restart.
 */
import { execFile } from 'node:child_process'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { z } from 'zod'
import { TranslationTable } from '../../datapath/delivery/translation-table.ts'
import { ipNumber } from '../../datapath/packet/ip-text.ts'
import { RESETS_PER_SECOND } from '../../datapath/rules/dead-flows.ts'
import { readStored } from '../../datapath/linux/stored-file.ts'
import { SockDiag } from '../../datapath/linux/sock-diag.ts'
import { SocketScope } from '../../datapath/rules/local-sockets.ts'
import { replaceFileAtomic } from '../files/atomic-file.ts'
import { Saver } from '../files/saver.ts'
import type { PeerJson, DrainJson } from '../api/control-api.ts'
import { PROBE_INTERVAL_MS } from '../constants.ts'
import { readBootId } from '../control/host-facts.ts'
import { parseIp } from '../config/ip.ts'
import type { HostLog } from '../../datapath/host/host-context.ts'
import { HANDOVER_MAX_MS } from '../addresses/takeover.ts'
import type { Logger } from '../log.ts'
import { isDrained, type Drain } from './drain.ts'
import type { Warnings } from '../warnings.ts'
import type { Supervisor } from './supervisor.ts'

const POLL_MS = 250
const HANDOVER_POLL_MS = 50
const TELL_MS = 5_000
/** Longest wait for routers to follow withdrawn routes: those that have not by then will not. */
const QUIET_MAX_MS = 30_000

const FILE = 'served.json'
const JOURNAL = 'host.json'
/** Largest file that is read: several times what 1,024 published addresses take. */
const BYTES_MAX = 262_144
/** Longest wait for a system manager that does not answer. */
const MANAGER_MS = 1_000

export interface DrainWait {
  drain: Pick<Drain, 'beginStop' | 'left' | 'returning' | 'untaken' | 'isPassingOn' | 'cut' | 'endStop'>
  /** How long connections may be waited for yet; may shrink faster than time passes. */
  leftMs: () => number
  /** Time for peers to hear of the drain, ms. */
  heardMs: number
  /** Aborted to end the wait. */
  hurried: AbortSignal
  log: Logger
  supervisor: Pick<Supervisor, 'extend' | 'status'>
  /** Monotonic clock, ms. */
  nowMs: () => number
}

/** Waits until this node can go without harm, or the time is over. @returns what ends with it */
export async function waitUntilDrained(wait: DrainWait): Promise<DrainJson> {
  await untilDrained(wait).catch((error: unknown) =>
    wait.log.warn({ event: 'draining', error }, 'what is left cannot be counted: not waiting for it'),
  )
  await untilHandedOver(wait)
  await untilQuiet(wait).catch((error: unknown) =>
    wait.log.warn({ event: 'handover', error }, 'not waiting for routers'),
  )
  const cut = await wait.drain.cut()
  wait.drain.endStop(cut)
  return cut
}

/** Waits for successors of this node's addresses: a second or so, and so also where connections are not waited for. */
async function untilHandedOver({ drain, hurried, log, supervisor, nowMs }: DrainWait): Promise<void> {
  const endMs = nowMs() + HANDOVER_MAX_MS
  for (;;) {
    const untaken = drain.untaken()
    if (untaken.length === 0) return
    if (hurried.aborted || nowMs() >= endMs) {
      const why = hurried.aborted ? whyHurried(hurried) : 'the time is over'
      log.warn({ event: 'handover', untaken, why }, 'nobody has taken these addresses over')
      return
    }
    supervisor.status(`handing over ${untaken.join(', ')}`)
    supervisor.extend(TELL_MS)
    await pause(HANDOVER_POLL_MS, hurried)
  }
}

/**
 * Waits until routers send nothing here any more. They hear in a moment that routes were withdrawn; until then what they send
 * here is passed on.
 */
async function untilQuiet({ drain, hurried, log, supervisor, nowMs }: DrainWait): Promise<void> {
  const endMs = nowMs() + QUIET_MAX_MS
  while (await drain.isPassingOn()) {
    if (hurried.aborted || nowMs() >= endMs) {
      log.warn({ event: 'handover' }, 'routers still send packets here, though the routes are withdrawn')
      return
    }
    supervisor.status('passing on what routers still send here')
    supervisor.extend(TELL_MS)
    await pause(POLL_MS, hurried)
  }
}

async function untilDrained(wait: DrainWait): Promise<void> {
  const { drain, hurried, log, supervisor, nowMs } = wait
  const isAtOnce = wait.leftMs() === 0
  drain.beginStop()
  const begun = await drain.left()
  if (isAtOnce) return
  const isNobody = ({ takers }: DrainJson): boolean => takers.length === 0 && drain.returning().length === 0
  if (isNobody(begun)) {
    if (!isDrained(begun)) log.warn({ event: 'draining', ...counts(begun) }, 'nobody can take over: not waiting')
    return
  }
  await pause(wait.heardMs, hurried)
  let toldMs = -Infinity
  for (;;) {
    const left = await drain.left()
    const nobody = isNobody(left)
    if (isDrained(left) || nobody || hurried.aborted || wait.leftMs() === 0) {
      if (isDrained(left)) log.info({ event: 'drained' }, 'nothing is left')
      else log.warn({ event: 'drained', ...counts(left), why: whyEnded(nobody, hurried) }, 'connections are left')
      return
    }
    if (nowMs() - toldMs >= TELL_MS) {
      toldMs = nowMs()
      log.info({ event: 'draining', ...counts(left), leftMs: wait.leftMs() }, 'waiting for connections')
    }
    supervisor.status(`draining: ${left.local} connections here, ${left.redirected} passed on`)
    supervisor.extend(TELL_MS + POLL_MS)
    await pause(Math.min(POLL_MS, wait.leftMs()), hurried)
  }
}

function whyEnded(nobody: boolean, hurried: AbortSignal): string {
  if (hurried.aborted) return whyHurried(hurried)
  return nobody ? 'nobody is left to take over' : 'the time is over'
}

function whyHurried({ reason }: AbortSignal): string {
  return `asked again: ${String(reason)}`
}

function counts({ local, redirected, announces }: DrainJson) {
  return { local, redirected, announces }
}

async function pause(ms: number, hurried: AbortSignal): Promise<void> {
  await sleep(Math.max(0, ms), undefined, { signal: hurried }).catch(() => undefined)
}

/** Time for peers to hear what this node's record says: a few rounds of gossip. */
export const HEARD_MS = 3 * PROBE_INTERVAL_MS

/** Waits until peers have heard what this node's record says; returns at once where nobody listens. */
export async function letPeersHear(peers: readonly Pick<PeerJson, 'self' | 'status'>[]): Promise<void> {
  const isAlone = peers.every(({ self, status }) => self || status !== 'alive')
  if (!isAlone) await sleep(HEARD_MS)
}

/** Services and addresses of this host, as a stop needs them. */
export interface Served {
  /** TCP ports of the services. */
  ports: readonly number[]
  /** Published addresses that another member announces, or could. */
  shared: readonly string[]
  /** How long a stop waits for connections. */
  drainMs: number
}

const servedSchema = z.object({
  ports: z.array(z.int().min(1).max(65_535)),
  shared: z.array(z.string()),
  drainMs: z.int().min(0),
})
const journalSchema = z.object({ bootId: z.string(), addresses: z.array(z.string()) })

/** Numbers of connections that were ended, and that were not, since they were over, or since the kernel does not do it. */
interface Ended {
  ended: number
  left: number
}

export interface ClientResetsOptions {
  runtimeDirectory: string
  log: HostLog
  /** Warnings of the daemon; absent where there is none. */
  warnings?: Warnings
  /** Ends the connections of a scope. */
  end?: (scope: SocketScope) => Promise<Ended>
  isHostEnding?: () => Promise<boolean>
}

/**
 * Sends a RST to each client whose connection ends with a stop, while addresses and routes still work: from the kernel, which
 * knows the sequences. Else clients would wait for answers of a host that has no such address any more.
 *
 * A connection ends with a stop if its published address goes from this host and another host may announce it. Where no other
 * could, a later start goes on with the connection, so it is left alone; unless the whole host goes down.
 *
 * `dpr node stop` does the same for a daemon that is gone. What it has to know for that lies in the runtime directory.
 */
export class ClientResets {
  readonly #directory: string
  readonly #log: HostLog
  readonly #end: (scope: SocketScope) => Promise<Ended>
  readonly #isHostEnding: () => Promise<boolean>
  readonly #saver: Saver
  #text = ''

  constructor({ runtimeDirectory, log, warnings, end = endSockets, isHostEnding = asksManager }: ClientResetsOptions) {
    this.#saver = new Saver({
      write: () => replaceFileAtomic(join(runtimeDirectory, FILE), this.#text, 0o600),
      about: 'served-file',
      harm: 'a later stop may tell no clients',
      log,
      warnings,
    })
    this.#directory = runtimeDirectory
    this.#log = log
    this.#end = end
    this.#isHostEnding = isHostEnding
  }

  /** Notes what is served here, for a stop after this daemon is gone. Call it again and again. */
  note({ ports, shared, drainMs }: Served): void {
    const text = `${JSON.stringify({ ports, shared, drainMs })}\n`
    if (text === this.#text) return
    this.#text = text
    void this.#saver.save()
  }

  /** Connections that would end with a stop of this host, and how long to wait for them; undefined: there are none. */
  async ending(): Promise<{ scope: SocketScope; drainMs: number } | undefined> {
    const scope = await this.#scope()
    return scope && { scope, drainMs: this.#read(FILE, servedSchema)!.drainMs }
  }

  /** Ends the connections that end with a stop of this host. Call it before its addresses go. Never rejects: a stop goes on. */
  async send(): Promise<void> {
    await this.#saver.stop({ once: false })
    try {
      const scope = await this.#scope()
      if (scope === undefined) return
      const { ended, left } = await this.#end(scope)
      if (ended > 0) this.#log.info({ event: 'clients-told', ended }, 'clients are told that their connections end')
      else if (left > 0)
        this.#log.warn({ event: 'clients-told', left }, 'the kernel does not end connections: other members have to')
    } catch (error) {
      this.#log.warn({ event: 'clients-told', error }, 'clients are not told that their connections end')
    }
  }

  /** Forgets what was served, since nothing is any more. */
  async forget(): Promise<void> {
    await this.#saver.stop({ once: false })
    rmSync(join(this.#directory, FILE), { force: true })
  }

  /**
   * Connections that end with a stop: those to addresses that were put here for DPR. Other addresses stay when it goes, and so
   * do their connections.
   */
  async #scope(): Promise<SocketScope | undefined> {
    const served = this.#read(FILE, servedSchema)
    const journal = this.#read(JOURNAL, journalSchema)
    if (served === undefined || journal?.bootId !== readBootId()) return undefined
    const ours = journal.addresses
    const shared = ours.filter((address) => served.shared.includes(address))
    const ending = shared.length < ours.length && (await this.#isHostEnding()) ? ours : shared
    const numbers = ending.filter((address) => parseIp(address) !== undefined).map(ipNumber)
    return numbers.length === 0 || served.ports.length === 0 ? undefined : new SocketScope(numbers, served.ports)
  }

  #read<T>(name: string, schema: z.ZodType<T>): T | undefined {
    try {
      return schema.parse(JSON.parse(readStored(join(this.#directory, name), BYTES_MAX).toString()))
    } catch {
      return undefined
    }
  }
}

async function endSockets(scope: SocketScope): Promise<Ended> {
  const diag = new SockDiag()
  const translations = TranslationTable.attached()
  try {
    return await diag.end(scope.with(translations), RESETS_PER_SECOND)
  } finally {
    translations?.close()
    diag.close()
  }
}

/** Whether the whole host goes down: no later start can go on with anything then. */
export async function asksManager(ask = systemctl): Promise<boolean> {
  if ((await ask('is-system-running')).trim() === 'stopping') return true
  // Until the boot has finished the manager says that it is starting, even while the host goes down.
  return (await ask('list-jobs', '--no-legend', 'shutdown.target')).includes(' start ')
}

async function systemctl(...args: string[]): Promise<string> {
  // The command may end with an error, as `is-system-running` does unless all is well; what it says counts.
  const asked = promisify(execFile)('systemctl', args, { timeout: MANAGER_MS })
  const { stdout } = await asked.catch((error: unknown) => error as { stdout?: string })
  return stdout ?? ''
}
