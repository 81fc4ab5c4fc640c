/**
 * Readiness checks. A lab is ready when every daemon reports its status and sees all nodes alive, the cluster is
 * settled, and every service address responds to a client in another subnet. Otherwise the checks
 * report what is missing and on which host.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import type { PeerJson, StatusJson } from '../node/base/schema/control-api.ts'
import type { ConvergenceJson } from '../node/base/schema/convergence-api.ts'
import { inNamespace } from './command.ts'
import type { LoadLine } from './load/report.ts'
import { ProgressTimeout } from './waiting.ts'
import { cleanEnvironment, loadCommand } from './programs.ts'

const POLL_MS = 100
/** Smallest share of the time that daemons have to themselves between two looks: on a busy machine they still have to start. */
const REST_SHARE = 0.8

/** Facts of a host that readiness depends on; `Lab` provides them. */
export interface Watched {
  readonly name: string
  /** Whether the process of the host's daemon is there at all. */
  running(): boolean
  peers(): Promise<PeerJson[]>
  status(): Promise<StatusJson>
}

/** Reason why the lab is not ready. */
export interface NotReady {
  /** Host where the reason shows. */
  readonly host: string
  readonly reason: string
}

/** Progress of a host. */
interface Look {
  /** Steps done, from nothing to twice the number of members and one. */
  done: number
  missing?: NotReady
}

/**
 * Waits until every host sees all members alive. A daemon that ends is a failure at once.
 * @param timeoutMs without any progress: twenty hosts on two cores come up one by one
 * @returns undefined when they agree, else what was missing in the end
 */
export async function waitForMembers(
  hosts: readonly Watched[],
  members: number,
  timeoutMs: number,
  signal: AbortSignal | undefined,
): Promise<NotReady | undefined> {
  const standstill = new ProgressTimeout(timeoutMs)
  const best = hosts.map(() => 0)
  for (;;) {
    signal?.throwIfAborted()
    const ended = hosts.find((host) => !host.running())
    if (ended !== undefined) return { host: ended.name, reason: 'the daemon exited' }
    const begun = performance.now()
    const looks = await Promise.all(hosts.map((host) => lookAt(host, members)))
    const now = performance.now()
    const missing = looks.find((look) => look.missing !== undefined)?.missing
    // On a busy machine a daemon that has answered before may not answer in time.
    for (const [index, { done }] of looks.entries()) best[index] = Math.max(best[index]!, done)
    const done = best.reduce((sum, one) => sum + one, 0)
    if (missing === undefined || standstill.isOver(done, now)) return missing
    const restMs = Math.max(POLL_MS, ((now - begun) * REST_SHARE) / (1 - REST_SHARE))
    await sleep(restMs, undefined, { signal }).catch(() => undefined)
  }
}

async function lookAt(host: Watched, members: number): Promise<Look> {
  try {
    const [peers] = await Promise.all([host.peers(), host.status()])
    const alive = peers.filter((peer) => peer.status === 'alive').length
    if (alive < members || peers.length !== members) {
      return {
        done: 1 + alive,
        missing: { host: host.name, reason: `the daemon sees ${alive} of ${members} nodes alive` },
      }
    }
    // Alive is not enough: a member must also accept the addresses announced here before it may be sent flows. A member
    // without a server never is.
    const isWaiting = ({ eligible, mode, services }: PeerJson): boolean =>
      !eligible && mode !== null && !services.every(({ health }) => health === 'refused')
    const waiting = peers.filter(isWaiting)
    const done = 1 + alive + members - waiting.length
    if (waiting.length === 0) return { done }
    const reason = `the daemon cannot redirect to ${waiting.map(({ name }) => name).join(', ')} yet`
    return { done, missing: { host: host.name, reason } }
  } catch (error) {
    const why = error instanceof Error ? error.message : String(error)
    return {
      done: 0,
      missing: { host: host.name, reason: `the daemon does not respond on the control socket: ${why}` },
    }
  }
}

/**
 * Waits for the signal of `dpr status --wait`.
 * @returns undefined when the cluster is settled, else what was pending in the end
 */
export async function waitForConvergence(
  host: string,
  convergence: () => Promise<ConvergenceJson>,
  timeoutMs: number,
  signal: AbortSignal | undefined,
): Promise<NotReady | undefined> {
  const standstill = new ProgressTimeout(timeoutMs)
  for (;;) {
    signal?.throwIfAborted()
    const { pending } = await convergence().catch((error: unknown) => ({
      pending: [{ node: host, why: String(error) }],
    }))
    if (pending.length === 0) return undefined
    if (standstill.isOver(-pending.length, performance.now()))
      return { host, reason: `not settled: ${pending.map(({ node, why }) => `${node}: ${why}`).join('; ')}` }
    await sleep(POLL_MS)
  }
}

/**
 * Waits until every address answers from the client's namespace.
 * @param tcp an accepted connection is an answer
 * @returns the addresses that did not
 */
export async function waitForAddresses(
  clientNamespace: string,
  urls: readonly string[],
  tcp: boolean,
  timeoutMs: number,
  signal: AbortSignal | undefined,
): Promise<string[]> {
  signal?.throwIfAborted()
  const args = ['wait', '--timeout-ms', String(timeoutMs), ...(tcp ? ['--tcp'] : [])]
  const argv = inNamespace(clientNamespace, loadCommand([...args, ...urls.flatMap((url) => ['--url', url])]))
  const child = spawn(argv[0]!, argv.slice(1), { stdio: ['ignore', 'pipe', 'inherit'], env: cleanEnvironment() })
  const end = () => child.kill('SIGTERM')
  signal?.addEventListener('abort', end, { once: true })
  const missing = new Set(urls)
  const closed = once(child, 'close')
  for await (const text of createInterface({ input: child.stdout })) {
    const line = JSON.parse(text) as LoadLine
    if (line.type === 'answer') missing.delete(line.url)
  }
  await closed
  signal?.removeEventListener('abort', end)
  signal?.throwIfAborted()
  return [...missing]
}
