/** The control API routes behind `dpr config apply`, and the handlers for the queries that they send to each node. */
import { z } from 'zod'
import type { Membership } from '../../../gossip/types.ts'
import { gossipPortConflict } from '../../base/config/gossip-port.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { readEntries, readEntriesAhead } from '../../base/config/service-entries.ts'
import { SERVICES_BYTES_MAX } from '../../base/config/service-keys.ts'
import { resolveServices, shareableServices } from '../../base/config/shared-services.ts'
import { NodeError } from '../../base/errors.ts'
import { someOf } from '../../base/format.ts'
import { Memo } from '../../base/memo.ts'
import {
  CONFIG_QUERY_MS_MAX,
  type ConfigJson,
  type ConfigNodesJson,
  type DocumentReport,
  type ValidateJson,
} from '../../base/schema/config-api.ts'
import type { DocumentSync } from '../../features/configuration/document-sync.ts'
import { BODY_BYTES_MAX, parseHeader, signedDocumentSchema } from '../../features/configuration/document.ts'
import type { Documents } from '../../features/configuration/documents.ts'
import { signedTextSchema, verifyText } from '../../features/configuration/operator-key.ts'
import type { Host } from '../../host/host.ts'
import type { Routes } from '../../host/servers.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { matches } from '../../base/config/selectors.ts'
import { parseBody } from '../api/routes.ts'
import {
  encodePages,
  printable,
  readDocumentReport,
  readTrial,
  readValidation,
  serviceTag,
  TOPIC_CONFIG_REPORT,
  TOPIC_CONFIG_TRIAL,
  TOPIC_CONFIG_VALIDATE,
} from './messages.ts'
import { queryNodes } from './node-query.ts'
import { outagesOf, reloadOutages, trialOf, tryChange, type TrialSources } from './outages.ts'
import { Validator, type ValidatorSources } from './validator.ts'

/** A request has the body as a JSON string, which can double its size. */
const LIMITS = { bodyBytesMax: 2 * BODY_BYTES_MAX + 65_536, postMsMax: CONFIG_QUERY_MS_MAX }

const nodesBody = z.strictObject({ skip: z.array(z.string().max(128)).max(4_096).default([]) })
const validateBody = nodesBody.extend({
  services: z.array(z.unknown()),
  toFiles: z.boolean().default(false),
  permit: signedTextSchema.optional(),
})
const selectorKeys = z.object({ nodes: z.array(z.string()).default([]), backups: z.array(z.string()).default([]) })
const publishBody = z.strictObject({ document: signedDocumentSchema })

export interface ConfigSources extends TrialSources {
  host: Pick<Host, 'files' | 'clock'>
  membership: Pick<Membership, 'id' | 'ask' | 'onAsk' | 'members'>
  documents: Documents
  documentSync: Pick<DocumentSync, 'isDisputed' | 'isForeign'>
  health: TrialSources['health'] & { readonly unsettled: readonly string[]; isTested: (service: string) => boolean }
  /** The configuration file as it was last loaded. */
  file: () => ConfigFile
  isFileEdited: ValidatorSources['isFileEdited']
  readCheckFiles: ValidatorSources['readCheckFiles']
  /** The configuration that a reload would put in force. */
  reloaded: () => Promise<ConfigFile>
  check: ValidatorSources['check']
  checkFirewall: ValidatorSources['checkFirewall']
  /** Whether the datapath and the host's filters match the cluster state. */
  isInstalled: () => boolean
}

export function serveConfig(sources: ConfigSources): { routes: Routes; close: () => void } {
  const { host, membership, documents, file, check } = sources
  if (file().kubernetes !== undefined)
    return { routes: { '/v1/config': { get: refuseOnKubernetes, post: refuseOnKubernetes } }, close: () => undefined }
  const shareable = new Memo<unknown[]>()
  const fileServices = () => shareable.get([file().services, file().checks], () => shareableServices(file()))
  const servicesInForce = () => documents.current?.services ?? fileServices()
  const { stateDirectory } = file()
  const validator = new Validator({
    files: host.files,
    nowMs: host.clock.boottimeMs,
    stateDirectory,
    hasKeys: () => Boolean(file().operatorKeys?.length),
    isFileEdited: sources.isFileEdited,
    readCheckFiles: sources.readCheckFiles,
    fileServices,
    servicesInForce,
    check,
    checkFirewall: sources.checkFirewall,
    resolved: () => [file().services, resolveServices(servicesInForce(), file()).services],
  })
  const handlers = [
    membership.onAsk(TOPIC_CONFIG_REPORT, () => Buffer.from(JSON.stringify(report(sources)))),
    membership.onAsk(TOPIC_CONFIG_VALIDATE, async (from, page, _signal, cpu) => {
      const validation = await validator.receive(from, page, cpu)
      return Buffer.from(validation === undefined ? '' : JSON.stringify(validation))
    }),
    membership.onAsk(TOPIC_CONFIG_TRIAL, async (from, { permit }, _signal, cpu) => {
      const validated = validator.take(from)
      if (validated === undefined) throw new Error('no services were validated')
      // A check sends bytes to a port, which the cluster key alone must not allow.
      const isPermitted =
        permit?.text === validated.permitText && verifyText(permit, 'trial', file().operatorKeys) === 'valid'
      const risks = await tryChange(sources, withServices(file(), validated.services), () => isPermitted, cpu)
      return Buffer.from(JSON.stringify(trialOf(risks)))
    }),
  ]
  let lastValidation: Promise<unknown> = Promise.resolve()
  const routes: Routes = {
    '/v1/config': {
      ...LIMITS,
      get(): ConfigJson {
        const { current, parent } = documents
        return {
          node: file().name,
          id: membership.id,
          cluster: documents.cluster,
          operatorKeys: file().operatorKeys ?? [],
          document: current?.signed ?? null,
          parent: parent ?? null,
          fileServices: documents.recovered ?? fileServices(),
        }
      },
      post: (body) => documents.accept(parseBody(publishBody, body).document).then(() => ({})),
    },
    '/v1/reload/trial': {
      ...LIMITS,
      post: async () => ({ outages: await reloadOutages(sources, await sources.reloaded()) }),
    },
    '/v1/config/nodes': { ...LIMITS, post: (body) => queryReports(sources, parseBody(nodesBody, body).skip) },
    '/v1/config/validate': {
      ...LIMITS,
      post(body) {
        // One at a time, because a peer keeps only one upload for this node.
        const run = () => validate(sources, parseBody(validateBody, body))
        return (lastValidation = lastValidation.then(run, run))
      },
    },
  }
  return { routes, close: () => handlers.forEach((close) => close()) }
}

function refuseOnKubernetes(): never {
  throw new NodeError('E_USAGE', 'on Kubernetes, the services come from Service objects', {
    remedy: 'change them with kubectl, and list them with dpr services',
  })
}

function report(sources: ConfigSources): DocumentReport {
  const { documents, file, isInstalled } = sources
  const pending = (): string | null => {
    if (documents.current === undefined) return null
    if (documents.problems.length > 0) return printable(documents.problems[0]!.message)
    if (!documents.isInForce) return 'still changing its services'
    if (!isInstalled()) return 'still updating its datapath'
    return documents.isSaved ? null : 'in force, but not stored'
  }
  const current = documents.isConfirmed ? documents.current : undefined
  return {
    header: current?.signed.header ?? null,
    operatorKeys: file().operatorKeys ?? [],
    pending: pending(),
    needsApply: documents.needsApply || sources.documentSync.isDisputed,
    passing: passingServices(sources).map(serviceTag).join(),
  }
}

function passingServices({ clusterState, health }: ConfigSources): string[] {
  const { self, services } = clusterState()
  const unsettled = new Set(health.unsettled)
  return services.states.flatMap(({ service, group, ipv6Group }) => {
    const isHealthy = [group, ipv6Group].some((one) => one?.backends.get(self.index)?.health === 'healthy')
    return isHealthy && !unsettled.has(service.name) && health.isTested(service.name) ? service.name : []
  })
}

async function queryReports(sources: ConfigSources, skip: string[]): Promise<ConfigNodesJson> {
  const { host, membership, documentSync } = sources
  // The version of another cluster's document must neither delay a change nor count as its rival.
  const read = (bytes: Uint8Array): DocumentReport | undefined => {
    const response = readDocumentReport(bytes)
    const header = response?.header && parseHeader(response.header)
    return header && documentSync.isForeign(header) ? { ...response, header: null } : response
  }
  const query = { topic: TOPIC_CONFIG_REPORT, requests: [new Uint8Array()], read, skip }
  const nodes = await queryNodes(membership, host.clock.boottimeMs, query)
  const versions = membership.members().map(({ record }) => [record.id, record.document?.version ?? 0] as const)
  return { nodes, advertised: Object.fromEntries(versions) }
}

async function validate(
  sources: ConfigSources,
  { services, toFiles, skip, permit }: z.output<typeof validateBody>,
): Promise<ValidateJson> {
  const { host, membership, file } = sources
  const json = Buffer.from(JSON.stringify(services))
  if (json.length > SERVICES_BYTES_MAX) {
    const message = `the services are too large (${json.length} bytes as JSON, limit ${SERVICES_BYTES_MAX})`
    throw new NodeError('E_CONFIG_INVALID', message, { remedy: 'use fewer services or shorter lists' })
  }
  const query = { topic: TOPIC_CONFIG_VALIDATE, requests: encodePages(json, toFiles), read: readValidation, skip }
  const nodes = await queryNodes(membership, host.clock.boottimeMs, query)
  await readEntriesAhead(services)
  const warnings = warningsOf(sources, services)
  if (nodes.some((node) => node.state === 'responded' && node.response.problems.length > 0)) return { nodes, warnings }
  const trials = await queryNodes(membership, host.clock.boottimeMs, {
    topic: TOPIC_CONFIG_TRIAL,
    requests: [Buffer.from(JSON.stringify({ permit }))],
    read: readTrial,
    skip: nodes.flatMap(({ id, state }) => (state === 'responded' ? [] : id)),
  })
  const { all } = serviceTableOf(withServices(file(), toFiles ? null : services))
  const { outages, untried } = outagesOf(all, trials, membership.members(), !toFiles)
  const cause = permit ? 'not every node could try it' : 'only the operator key lets the nodes try it'
  if (untried.length > 0) warnings.push(`no node is known to serve ${someOf(untried)} after the change: ${cause}`)
  return { nodes, warnings, outages }
}

/** @param services null for those of the file */
function withServices(file: ConfigFile, services: unknown[] | null): ConfigFile {
  return services === null ? file : { ...file, services: resolveServices(services, file).services }
}

/** Names settings that are valid, but probably mistakes. */
function warningsOf({ membership, clusterState, file }: ConfigSources, services: readonly unknown[]): string[] {
  const members = membership.members()
  const selectors = services.flatMap((entry) => Object.values(selectorKeys.safeParse(entry).data ?? {}).flat())
  const unmatched = [...new Set(selectors)].filter((one) => !members.some(({ record }) => matches(one, record)))
  const entries = readEntries(services).entries.map(({ service }) => service)
  const published = new Set(clusterState().addresses.map(({ address }) => address))
  const unpublished = [...new Set(entries.flatMap(({ vips = [] }) => vips)).difference(published)]
  const conflict = gossipPortConflict({ services: entries, gossip: file().gossip })
  return [
    ...(unmatched.length === 0 ? [] : [`no node matches ${someOf(unmatched)} in nodes or backups`]),
    ...(unpublished.length === 0
      ? []
      : [`no node publishes ${someOf(unpublished)} in vips, so no client can connect there`]),
    ...(conflict === undefined ? [] : [`${conflict.found}; ${conflict.remedy}`]),
  ]
}
