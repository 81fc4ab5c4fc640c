/**
 * The procedure of `dpr config apply`, `rollback` and `reset`. It does no I/O of its own, so the simulator runs it too.
 *
 *     catch up ─▶ plan ─▶ validate and try on every node ─▶ sign ─▶ publish ─▶ wait for every node
 *
 * Only `publish` changes anything, and the nodes finish without the command. No document is signed before the validation has
 * passed, because any member could replay it.
 */
import type { KeyObject } from 'node:crypto'
import { diffLines, diffServices, type ServicesDiff } from '../../node/base/config/services-diff.ts'
import { isMapping } from '../../node/base/config/spellings.ts'
import { NodeError, errnoOf } from '../../node/base/errors.ts'
import { someOf } from '../../node/base/format.ts'
import type { ConfigJson, ValidateJson } from '../../node/base/schema/config-api.ts'
import type { PeerJson } from '../../node/base/schema/control-api.ts'
import { parseSignedDocument, signDocument, type SharedDocument } from '../../node/features/configuration/document.ts'
import { publicKeyOf, signText, verifyText } from '../../node/features/configuration/operator-key.ts'
import { permitText } from '../../node/interfaces/configuration/messages.ts'
import { outageError, outageText } from './outages.ts'
import { originText, requireCurrent, type Origin } from './origin.ts'
import {
  awayWarnings,
  awayWithoutNone,
  differingFiles,
  refuse,
  requireNewest,
  requireSupport,
  requireTrust,
  resetObstacles,
  unseenLists,
  validationProblems,
  warningsOf,
} from './preconditions.ts'
import {
  catchUp,
  confirm,
  isDaemonGone,
  outcomeOf,
  readConfig,
  type Daemon,
  type NodeOutcome,
  type Patience,
} from './progress.ts'

export type Change =
  { kind: 'apply'; services: unknown[]; origin?: Origin | undefined } | { kind: 'rollback' } | { kind: 'reset' }

export interface ChangeOptions extends Patience {
  /** Reads the operator key. Only for a dry run may there be none. */
  key: () => Promise<KeyObject | undefined>
  dryRun?: boolean
  /** Accepts the loss of a working service, and of what only the file of a peer has. */
  force?: boolean
  skip?: readonly string[]
  /** Called before the validation. */
  onDiff?: (lines: string[]) => void
  /** Called with the origin of the services once they are published. @returns a warning */
  onApplied?: ((origin: string) => Promise<string | undefined>) | undefined
}

/** The output of `--json` (docs/reference/cli-config.md). */
export interface ChangeResult {
  changed: boolean
  dryRun: boolean
  version: number | null
  hash: string | null
  source: 'document' | 'files'
  diff: ServicesDiff
  nodes: NodeOutcome[]
  away: string[]
  warnings: string[]
}

/**
 * @returns also if nodes are still `pending` after the timeout
 * @throws NodeError E_APPLY_UNCONFIRMED if the local daemon is lost; after any other error the change is not in force
 */
export async function changeServices(daemon: Daemon, change: Change, options: ChangeOptions): Promise<ChangeResult> {
  const { dryRun = false, force = false, skip = [] } = options
  const { config, current, reports } = await catchUp(daemon, skip, options)
  const before = current?.services ?? null
  const services = targetOf(change, config, current)
  if (before === null && services !== null) requireSupport(reports.nodes)
  const key = await options.key()
  const signer = key && publicKeyOf(key)
  const diff = diffServices(before ?? config.fileServices, services ?? config.fileServices)
  const lines = diffLines(diff)
  const differs = lines.length > 0 || (before === null) !== (services === null)
  const needsSignature =
    (current !== undefined && signer !== undefined && signer !== current.signer) ||
    reports.nodes.some((node) => node.state === 'responded' && node.response.needsApply)
  const changed = differs || needsSignature
  options.onDiff?.(lines)
  if (change.kind === 'apply' && change.origin !== undefined && lines.length > 0) {
    requireCurrent(change.origin, { services: before ?? config.fileServices, current })
    requireNewest(reports, current)
  }
  if (signer !== undefined && changed) requireTrust(reports.nodes, signer)

  // Do not wait for the same node at every step.
  const absent = reports.nodes.filter(({ state }) => state !== 'responded')
  const toFiles = services === null
  const validation = await daemon.post<ValidateJson>('/v1/config/validate', {
    services: services ?? [],
    toFiles,
    ...(key &&
      config.id && { permit: signText(key, 'trial', permitText(config.id, JSON.stringify(services ?? []), toFiles)) }),
    skip: absent.map(({ id }) => id),
  })
  const nodes = validation.nodes.map((node) => {
    const earlier = absent.find(({ id }) => id === node.id)
    return earlier === undefined || earlier.state === 'responded' ? node : earlier
  })
  const problems = validationProblems(nodes)
  if (services?.some((service) => isMapping(service) && service['check'] === 'none'))
    problems.push(...awayWithoutNone(nodes, await daemon.get<PeerJson[]>('/v1/peers')))
  const obstacles = services === null && before !== null ? resetObstacles(nodes) : []
  if (changed) refuse(change.kind === 'reset' && !force ? [...problems, ...obstacles] : problems)
  const isFirst = before === null && services !== null
  if (isFirst && !force) refuse(unseenLists(nodes))
  const { outages = [] } = validation
  if (changed && !force && outages.length > 0) throw outageError(outages)
  const files = isFirst ? differingFiles(nodes) : []
  const warnings = [
    ...validation.warnings,
    ...outages.map(outageText),
    ...warningsOf([...problems, ...obstacles, ...files]),
    ...awayWarnings(reports, current),
  ]
  const result = (document: SharedDocument | undefined, outcomes: NodeOutcome[]): ChangeResult => ({
    changed,
    dryRun,
    version: document?.version ?? null,
    hash: document?.hash ?? null,
    source: services === null ? 'files' : 'document',
    diff,
    nodes: outcomes,
    away: outcomes.filter(({ state }) => state === 'away').map(({ name }) => name),
    warnings,
  })
  if (dryRun || (!changed && current === undefined))
    return result(
      current,
      nodes.map((node) => outcomeOf(node, dryRun ? 'validated' : 'in-force')),
    )

  let document = current!
  if (changed) {
    // Files that agree are recorded, because they may be edited later. A new signature alone keeps the rollback target,
    // unless nothing vouches for that target any longer.
    const replaced = before ?? (files.length > 0 ? null : config.fileServices)
    const previous = differs ? replaced : current && isTrusted(current, config) ? current.previous : services
    const author = { cluster: config.cluster, by: config.node, signedAtMs: Date.now() }
    document = parseSignedDocument(signDocument(key!, { services, previous }, config.parent ?? undefined, author))!
    await publish(daemon, document, current)
  }
  const watched = [...diff.added, ...diff.changed].map(({ name }) => name)
  const unreachable = nodes.filter((node) => node.state === 'away' && node.why === 'unreachable').map(({ id }) => id)
  const end = await confirm(
    daemon,
    { document, replaced: current, trusted: config.operatorKeys, skip, unreachable, watched },
    options,
  )
  if (end.unhealthy.length > 0) warnings.push(`no healthy server yet for ${someOf(end.unhealthy)}; see dpr services`)
  const warning = services && (await options.onApplied?.(originText({ services, current: end.document })))
  if (warning) warnings.push(warning)
  return { ...result(end.document, end.nodes), changed: changed && end.document === document }
}

/** @returns null for each node's own file */
function targetOf(change: Change, config: ConfigJson, current: SharedDocument | undefined): unknown[] | null {
  if (change.kind !== 'rollback') return change.kind === 'apply' ? change.services : null
  if (current === undefined) {
    throw new NodeError('E_APPLY_REFUSED', 'nothing to roll back: no services have been applied', {
      remedy: 'each node uses its own file until the first dpr config apply',
    })
  }
  if (isTrusted(current, config)) return current.previous
  throw new NodeError(
    'E_OPERATOR_KEY',
    `version ${current.version} has no valid signature of a key in operatorKeys, so nothing was changed`,
    {
      remedy: 'apply the services from your own copy with dpr config apply',
    },
  )
}

function isTrusted({ signed }: SharedDocument, { operatorKeys }: ConfigJson): boolean {
  return verifyText(signed.header, 'document', operatorKeys) === 'valid'
}

/** Leaves it to `confirm` to find the winner of a conflict, and the outcome of a request that got no response. */
async function publish(
  daemon: Daemon,
  { signed }: SharedDocument,
  replaced: SharedDocument | undefined,
): Promise<void> {
  try {
    await daemon.post('/v1/config', { document: signed })
  } catch (error) {
    if (isDaemonGone(error)) return
    if (errnoOf(error) !== 'E_DOCUMENT_REFUSED' || (await readConfig(daemon)).current?.hash === replaced?.hash)
      throw error
  }
}
