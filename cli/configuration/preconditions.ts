/** Turns the nodes' responses into the reasons to refuse a change of the services, and into warnings. Pure. */
import type { ErrorCode } from '../../node/base/error-codes.ts'
import { NodeError, type Problem } from '../../node/base/errors.ts'
import { someOf } from '../../node/base/format.ts'
import type { ConfigNodesJson, ValidateJson } from '../../node/base/schema/config-api.ts'
import type { PeerJson } from '../../node/base/schema/control-api.ts'

const LINES_MAX = 20

export type NodeProblem = Problem & { name: string }

/** Names all nodes with the same problem in one line. */
export function grouped(problems: readonly NodeProblem[]): Problem[] {
  return [...Map.groupBy(problems, ({ message, remedy }) => message + remedy).values()]
    .slice(0, LINES_MAX)
    .map((same) => ({
      message: `${someOf(same.map(({ name }) => name))}: ${same[0]!.message}`,
      remedy: same[0]!.remedy,
    }))
}

export function warningsOf(problems: readonly NodeProblem[]): string[] {
  return grouped(problems).map(({ message }) => message)
}

/** @throws NodeError if there is a problem */
export function refuse(found: readonly NodeProblem[], code: ErrorCode = 'E_APPLY_REFUSED'): void {
  if (found.length === 0) return
  const problems = grouped(found)
  const last = {
    message: 'nothing was changed',
    remedy: 'run the command again after the fix; --skip NODE overrides a peer',
  }
  throw new NodeError(code, problems[0]!.message, { problems: [...problems, last] })
}

export function requireSupport(nodes: ConfigNodesJson['nodes']): void {
  const remedy = 'stop the node, install this version, and start it'
  refuse(nodes.flatMap((node) => (node.state === 'too-old' ? { name: node.name, message: node.why, remedy } : [])))
}

/**
 * 0.4.0 stops serving a service whose check it cannot read. A running node refuses `check: none` itself, but one that is
 * away would get the document later.
 */
export function awayWithoutNone(nodes: ValidateJson['nodes'], peers: readonly PeerJson[]): NodeProblem[] {
  const older = new Set(peers.flatMap(({ id, version }) => (version?.startsWith('0.4.') ? id : [])))
  const message = 'is away, and its version would stop serving a service with check: none'
  const remedy = 'upgrade the node first, or run dpr peers forget if it is gone'
  return nodes.flatMap(({ id, name, state }) => (state === 'away' && older.has(id) ? { name, message, remedy } : []))
}

export function requireTrust(nodes: ConfigNodesJson['nodes'], signer: string): void {
  const known = nodes.flatMap((node) => (node.self && node.state === 'responded' ? node.response.operatorKeys : []))
  const problems = nodes.flatMap((node) => {
    if (node.state !== 'responded' || node.response.operatorKeys.includes(signer)) return []
    // A peer must not get a key of its choice into a line that the operator may paste on every node.
    const keys = [...node.response.operatorKeys.filter((key) => known.includes(key)), signer]
    const remedy = `use a trusted key, or set "operatorKeys: [${keys.join(', ')}]" in the node's config.yaml, without any lost or stolen key, and run dpr node reload`
    return { name: node.name, message: 'the signature of this operator key is not trusted', remedy }
  })
  refuse(problems, 'E_OPERATOR_KEY')
}

export function validationProblems(nodes: ValidateJson['nodes']): NodeProblem[] {
  return nodes.flatMap((node) => {
    const { name } = node
    if (node.state === 'responded') return node.response.problems.map((problem) => ({ name, ...problem }))
    if (node.state !== 'failed' && !node.self) return []
    return { name, message: `cannot validate the change: ${node.why}`, remedy: "check the node's log" }
  })
}

/** Finds the nodes whose services could change by a return to files. */
export function resetObstacles(nodes: ValidateJson['nodes']): NodeProblem[] {
  return nodes.flatMap((node) => {
    const { name } = node
    if (node.state === 'away')
      return { name, message: `${node.why}, so its file cannot be compared`, remedy: 'start the node, or use --force' }
    if (node.state === 'responded' && node.response.isFileEdited === true)
      return { name, message: 'the file has changed since the last reload', remedy: 'reload that node, or use --force' }
    if (node.state !== 'responded' || node.response.fileDifferences.length === 0) return []
    return {
      name,
      message: `the file differs from the shared services in ${node.response.fileDifferences.join(', ')}`,
      remedy: "copy the output of dpr config show into the node's config.yaml and run dpr node reload, or use --force",
    }
  })
}

/** Finds the nodes for which the printed difference of a first apply does not hold. */
export function differingFiles(nodes: ValidateJson['nodes']): NodeProblem[] {
  const responded = nodes.filter((node) => node.state === 'responded')
  const own = responded.find(({ self }) => self)
  return responded.flatMap(({ name, response: { fileHash, fileDifferences } }) => {
    if (own === undefined || fileHash === own.response.fileHash) return []
    const message = `its file differs from that of ${own.name}; on this node the document changes ${fileDifferences.join(', ') || 'nothing'}`
    return { name, message, remedy: '' }
  })
}

/** Finds the access lists in the peers' files that a first apply would relax, although the printed difference does not. */
export function unseenLists(nodes: ValidateJson['nodes']): NodeProblem[] {
  const responded = nodes.filter((node) => node.state === 'responded')
  const own = responded.find(({ self }) => self)?.response
  return responded.flatMap(({ name, response: { fileHash, relaxed = [] } }) => {
    const unseen = fileHash === own?.fileHash ? [] : relaxed.filter((service) => !own?.relaxed?.includes(service))
    if (unseen.length === 0) return []
    const message = `the access lists of ${someOf(unseen)} in its file exclude clients that this change would admit`
    return { name, message, remedy: 'copy the lists from dpr config show on that node, or use --force' }
  })
}

type Versioned = { version: number } | undefined

function awayAndAhead({ nodes, advertised }: ConfigNodesJson, current: Versioned): string[] {
  return nodes.flatMap(({ id, name, state }) =>
    state === 'away' && (advertised[id] ?? 0) > (current?.version ?? 0) ? name : [],
  )
}

export function awayWarnings(reports: ConfigNodesJson, current: Versioned): string[] {
  const ahead = awayAndAhead(reports, current)
  return ahead.length === 0 ? [] : [`${someOf(ahead)}: away with a newer version, which may replace this one later`]
}

/** A file that was made from this node's version is stale too if this node has missed a change. */
export function requireNewest(reports: ConfigNodesJson, current: Versioned): void {
  const message = 'away with a newer version than the one from which the file was made'
  const remedy = 'wait until that node is back, and start again from dpr config show'
  refuse(
    awayAndAhead(reports, current).map((name) => ({ name, message, remedy })),
    'E_APPLY_STALE',
  )
}
