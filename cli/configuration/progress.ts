/** Observes which document each node has: before a change until this node is current, and after it until all are. */
import { NodeError, errnoOf } from '../../node/base/errors.ts'
import type { ConfigJson, ConfigNodesJson, NodeResult } from '../../node/base/schema/config-api.ts'
import {
  describeDocument,
  isNewer,
  parseHeader,
  parseSignedDocument,
  type DocumentHeader,
  type SharedDocument,
} from '../../node/features/configuration/document.ts'
import { verifyText } from '../../node/features/configuration/operator-key.ts'
import { serviceTag } from '../../node/interfaces/configuration/messages.ts'
import { refuse } from './preconditions.ts'

/** Each poll queries every node, so the pause grows with the cluster. */
const POLL_MS = { min: 100, perNode: 5 }
/** Time for the first health check of a changed service. */
const HEALTH_MS = 700

/** The control API of the local daemon. */
export interface Daemon {
  get<T>(path: string): Promise<T>
  post<T>(path: string, body: Record<string, unknown>): Promise<T>
}

export interface Patience {
  timeoutMs: number
  nowMs: () => number
  sleep: (ms: number) => Promise<unknown>
}

export interface NodeOutcome {
  name: string
  state: 'in-force' | 'validated' | 'pending' | 'away'
  why?: string
}

type Report = ConfigNodesJson['nodes'][number]

export function outcomeOf(node: NodeResult<unknown>, success: NodeOutcome['state']): NodeOutcome {
  const { name } = node
  if (node.state === 'responded') return { name, state: success }
  return { name, state: node.state === 'failed' || node.self ? 'pending' : 'away', why: node.why }
}

export function isDaemonGone(error: unknown): boolean {
  return errnoOf(error) === 'E_SOCKET_UNREACHABLE' || errnoOf(error) === 'E_CONTROL_FAILED'
}

export async function readConfig(daemon: Daemon): Promise<{ config: ConfigJson; current: SharedDocument | undefined }> {
  const config = await daemon.get<ConfigJson>('/v1/config')
  const current = config.document === null ? undefined : parseSignedDocument(config.document)
  if (config.document !== null && current === undefined)
    throw new NodeError('E_CONTROL_FAILED', 'the daemon returned a malformed document')
  return { config, current }
}

/** Returns a node's header if one of the keys has signed it. By default these are the keys that the node trusts. */
function headerOf(node: Report, trusted?: readonly string[]): DocumentHeader | undefined {
  if (node.state !== 'responded' || node.response.header === null) return undefined
  const { header, operatorKeys } = node.response
  return verifyText(header, 'document', trusted ?? operatorKeys) === 'valid' ? parseHeader(header) : undefined
}

function pauseMs(nodes: readonly unknown[]): number {
  return Math.max(POLL_MS.min, POLL_MS.perNode * nodes.length)
}

/** Waits until no reachable peer has a newer document, which would win over a change that builds on this node's. */
export async function catchUp(daemon: Daemon, skip: readonly string[], { timeoutMs, nowMs, sleep }: Patience) {
  for (const endMs = nowMs() + timeoutMs; ;) {
    const { config, current } = await readConfig(daemon)
    const reports = await daemon.post<ConfigNodesJson>('/v1/config/nodes', { skip })
    const unknown = skip.find((one) => !reports.nodes.some(({ name, id, self }) => !self && [name, id].includes(one)))
    if (unknown !== undefined)
      throw new NodeError('E_USAGE', `--skip ${unknown}: not a peer of this node`, { remedy: 'dpr peers lists them' })
    const ahead = reports.nodes.flatMap((node) => {
      const header = headerOf(node)
      if (header === undefined || (current !== undefined && !isNewer(header, current))) return []
      const isTrusted = headerOf(node, config.operatorKeys) !== undefined
      const cause = isTrusted ? `which ${config.node} has not fetched` : `whose key ${config.node} does not trust`
      const remedy = isTrusted ? 'check dpr status' : 'set the same operatorKeys on all nodes'
      return { name: node.name, message: `has the newer version ${header.version}, ${cause}`, remedy, isTrusted }
    })
    if (ahead.length === 0) return { config, current, reports }
    refuse(ahead.filter(({ isTrusted }) => !isTrusted || nowMs() >= endMs))
    await sleep(pauseMs(reports.nodes))
  }
}

interface Publication {
  document: SharedDocument
  replaced: SharedDocument | undefined
  trusted: readonly string[]
  skip: readonly string[]
  /** Ids of the nodes that would delay every poll. */
  unreachable: readonly string[]
  /** Names of the services whose health matters. */
  watched: readonly string[]
}

interface Confirmation {
  /** The published document, or a concurrent one with the same services. */
  document: SharedDocument
  nodes: NodeOutcome[]
  unhealthy: string[]
}

/**
 * Waits until a document is in force on every reachable node, or until the timeout. Of two concurrent changes only one
 * is confirmed, because the node that has published the winner never reports the loser.
 * @throws NodeError E_APPLY_CONFLICT if a concurrent or a later change with other services is seen meanwhile
 */
export async function confirm(
  daemon: Daemon,
  publication: Publication,
  { timeoutMs, nowMs, sleep }: Patience,
): Promise<Confirmation> {
  let { document } = publication
  let healthEndMs: number | undefined
  for (const endMs = nowMs() + timeoutMs; ;) {
    const isLast = nowMs() >= endMs
    try {
      const { rival, isPublished, ...seen } = await observe(daemon, { ...publication, document })
      if (rival !== undefined) {
        const { current } = await readConfig(daemon)
        const isFetched = current !== undefined && !isNewer(rival, current)
        if (isFetched && JSON.stringify(current.services) === JSON.stringify(document.services)) document = current
        else if (isFetched || isLast) throw conflict(rival, document)
      } else if (isLast) {
        if (isPublished) return seen
        throw unknownOutcome(document)
      } else if (seen.nodes.every(({ state }) => state !== 'pending')) {
        healthEndMs ??= nowMs() + HEALTH_MS
        if (seen.unhealthy.length === 0 || nowMs() >= healthEndMs) return seen
      }
      await sleep(pauseMs(seen.nodes))
    } catch (error) {
      if (!isDaemonGone(error)) throw error
      if (isLast) throw unknownOutcome(document)
      await sleep(POLL_MS.min)
    }
  }
}

async function observe(daemon: Daemon, { document, replaced, trusted, skip, unreachable, watched }: Publication) {
  const reports = await daemon.post<ConfigNodesJson>('/v1/config/nodes', { skip: [...skip, ...unreachable] })
  const headers = reports.nodes.map((node) => headerOf(node, trusted))
  const isOwn = (header?: DocumentHeader): boolean => header?.hash === document.hash
  const nodes = reports.nodes.map((node, place): NodeOutcome => {
    const { name } = node
    if (unreachable.includes(node.id)) return { name, state: 'away', why: 'unreachable' }
    if (node.state !== 'responded') return outcomeOf(node, 'in-force')
    const isTrusted = node.response.operatorKeys.includes(document.signer)
    const missing = isTrusted ? 'has not fetched it' : 'does not trust its operator key'
    const why = isOwn(headers[place]) ? node.response.pending : missing
    return why === null ? { name, state: 'in-force' } : { name, state: 'pending', why }
  })
  // The local daemon refuses the document once it has any other change, even one that ranks lower.
  const rival = headers.find(
    (header, place) =>
      header !== undefined &&
      !isOwn(header) &&
      (isNewer(header, document) || (reports.nodes[place]!.self && header.hash !== replaced?.hash)),
  )
  const passing = new Set(
    reports.nodes.flatMap((node) => (node.state === 'responded' ? node.response.passing.split(',') : [])),
  )
  return {
    document,
    nodes,
    rival,
    isPublished: headers.some(isOwn),
    unhealthy: watched.filter((name) => !passing.has(serviceTag(name))),
  }
}

function conflict(winner: DocumentHeader, { hash }: DocumentHeader): NodeError {
  const how = winner.ancestors.includes(hash) ? 'been replaced by a later' : 'lost to a concurrent'
  return new NodeError('E_APPLY_CONFLICT', `this change has ${how} change: ${describeDocument(winner)}`)
}

function unknownOutcome({ version }: DocumentHeader): NodeError {
  return new NodeError(
    'E_APPLY_UNCONFIRMED',
    `the local daemon stopped responding, so it is unknown whether version ${version} is in force`,
    {
      remedy: 'check dpr config show once the daemon runs',
    },
  )
}
