/** `dpr status --wait`: polls the daemon until the cluster is settled, and formats the result. */
import { setTimeout as sleep } from 'node:timers/promises'
import { ERROR_CODES } from '../node/base/error-codes.ts'
import { NodeError } from '../node/base/errors.ts'
import { someOf } from '../node/base/format.ts'
import type { ClusterJson } from '../node/base/schema/cluster-api.ts'
import type { ConvergenceJson, PendingJson } from '../node/base/schema/convergence-api.ts'
import { controlGet, isMissingRoute } from '../node/interfaces/api/control-client.ts'
import { problems, problemText } from '../node/interfaces/display/problems.ts'

/** Each poll queries every node, so the pause grows with the cluster. */
const POLL_MS_MIN = 200
const POLL_MS_PER_NODE = 10
/** Maximum number of pending items or problems in the text output. */
const LINES_MAX = 20

export interface WaitResult extends ConvergenceJson {
  /** The problems that `dpr status --cluster` shows; null unless the cluster is settled. */
  problems: string[] | null
}

/**
 * Polls at least once, and lets the last poll finish.
 * @throws NodeError if waiting cannot help: the socket is not accessible, or the daemon is too old
 */
export async function waitUntilSettled(socket: string, nodesMin: number, timeoutMs: number): Promise<WaitResult> {
  const endMs = performance.now() + timeoutMs
  for (;;) {
    const result = await poll(socket, nodesMin).catch(withoutDaemon)
    const leftMs = endMs - performance.now()
    if (result.settled || leftMs <= 0) return result
    await sleep(Math.min(leftMs, Math.max(POLL_MS_MIN, POLL_MS_PER_NODE * result.nodes.length)))
  }
}

async function poll(socket: string, nodesMin: number): Promise<WaitResult> {
  const found = await controlGet<ConvergenceJson>(socket, '/v1/cluster/convergence')
  if (found.nodes.length < nodesMin) {
    const why = `${found.nodes.length} of ${nodesMin} nodes alive: ${someOf(found.nodes)}`
    const pending = [{ node: null, about: 'members', why }, ...found.pending]
    return { ...found, settled: false, pending, problems: null }
  }
  if (!found.settled) return { ...found, problems: null }
  return { ...found, problems: problems(await controlGet<ClusterJson>(socket, '/v1/cluster/status')).map(problemText) }
}

/** The daemon may not have started yet, or may restart during a request. */
function withoutDaemon(error: unknown): WaitResult {
  const isTransient = error instanceof NodeError && ['E_SOCKET_UNREACHABLE', 'E_CONTROL_FAILED'].includes(error.code)
  if (!isTransient || isMissingRoute(error)) throw error
  const pending = [{ node: null, about: 'members', why: `no response from the local daemon: ${error.message}` }]
  return { settled: false, nodes: [], unverified: [], pending, problems: null }
}

export function settledText({ nodes, problems: found }: WaitResult): string {
  return [`settled on ${someOf(nodes)}`, ...limited((found ?? []).map((text) => `problem: ${text}`))].join('\n')
}

/** Returns an error with one line for each cause, which names the nodes that report it. */
export function timeoutError(pending: readonly PendingJson[]): NodeError {
  const lines = [...Map.groupBy(pending, ({ why }) => why)].map(([why, items]) => {
    const nodes = items.flatMap(({ node }) => node ?? [])
    return nodes.length === 0 ? why : `${someOf(nodes)}: ${why}`
  })
  const { remedy } = ERROR_CODES.E_NOT_SETTLED
  return new NodeError('E_NOT_SETTLED', 'the cluster has not settled', {
    problems: limited(lines).map((message) => ({ message, remedy })),
  })
}

function limited(lines: readonly string[]): readonly string[] {
  const more = lines.length - LINES_MAX
  return more > 0 ? [...lines.slice(0, LINES_MAX), `and ${more} more, which --json lists`] : lines
}
