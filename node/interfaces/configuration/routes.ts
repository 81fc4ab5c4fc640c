/** The control API routes behind `dpr config apply`, and the handlers for the queries that they send to each node. */
import { z } from 'zod'
import type { Membership } from '../../../gossip/types.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import { nameOfEntry } from '../../base/config/ports.ts'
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
import { BODY_BYTES_MAX, signedDocumentSchema } from '../../features/configuration/document.ts'
import type { Documents } from '../../features/configuration/documents.ts'
import type { Host } from '../../host/host.ts'
import type { Routes } from '../../host/servers.ts'
import type { ClusterState } from '../../state/cluster-state.ts'
import { matches } from '../../base/config/selectors.ts'
import { parseBody } from '../api/routes.ts'
import {
  encodePages,
  printable,
  readDocumentReport,
  readValidation,
  TOPIC_CONFIG_REPORT,
  TOPIC_CONFIG_VALIDATE,
} from './messages.ts'
import { queryNodes } from './node-query.ts'
import { Validator, type ValidatorSources } from './validator.ts'

/** A request has the body as a JSON string, which can double its size. */
const LIMITS = { bodyBytesMax: 2 * BODY_BYTES_MAX + 65_536, postMsMax: CONFIG_QUERY_MS_MAX }

const nodesBody = z.strictObject({ skip: z.array(z.string().max(128)).max(4_096).default([]) })
const validateBody = nodesBody.extend({ services: z.array(z.unknown()), toFiles: z.boolean().default(false) })
const publishBody = z.strictObject({ document: signedDocumentSchema })

export interface ConfigSources {
  host: Pick<Host, 'files' | 'clock'>
  membership: Pick<Membership, 'ask' | 'onAsk' | 'members'>
  documents: Documents
  /** The configuration file as it was last loaded. */
  file: () => ConfigFile
  check: ValidatorSources['check']
  clusterState: () => ClusterState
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
    stateDirectory,
    fileServices,
    servicesInForce,
    check,
    resolved: () => [file().services, resolveServices(servicesInForce(), file()).services],
  })
  const handlers = [
    membership.onAsk(TOPIC_CONFIG_REPORT, () => Buffer.from(JSON.stringify(report(sources)))),
    membership.onAsk(TOPIC_CONFIG_VALIDATE, async (from, page, _signal, cpu) => {
      const validation = await validator.receive(from, page, cpu)
      return Buffer.from(validation === undefined ? '' : JSON.stringify(validation))
    }),
  ]
  let validated: Promise<unknown> = Promise.resolve()
  const routes: Routes = {
    '/v1/config': {
      ...LIMITS,
      get(): ConfigJson {
        const { current, parent } = documents
        return {
          node: file().name,
          operatorKeys: file().operatorKeys ?? [],
          document: current?.signed ?? null,
          parent: parent ?? null,
          fileServices: fileServices(),
        }
      },
      post: (body) => documents.accept(parseBody(publishBody, body).document).then(() => ({})),
    },
    '/v1/config/nodes': { ...LIMITS, post: (body) => queryReports(sources, parseBody(nodesBody, body).skip) },
    '/v1/config/validate': {
      ...LIMITS,
      post(body) {
        // One at a time, because a peer keeps only one upload for this node.
        const next = () => validate(sources, parseBody(validateBody, body))
        return (validated = validated.then(next, next))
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

function report({ documents, file, isInstalled }: ConfigSources): DocumentReport {
  const pending = (): string | null => {
    if (documents.current === undefined) return null
    if (documents.problems.length > 0) return printable(documents.problems[0]!.message)
    if (!documents.isInForce) return 'still changing its services'
    if (!isInstalled()) return 'still updating its datapath'
    return documents.isSaved ? null : 'in force, but not stored'
  }
  const { current, needsApply } = documents
  return {
    header: current?.signed.header ?? null,
    operatorKeys: file().operatorKeys ?? [],
    pending: pending(),
    needsApply,
  }
}

async function queryReports(
  { host, membership, clusterState }: ConfigSources,
  skip: string[],
): Promise<ConfigNodesJson> {
  const query = { topic: TOPIC_CONFIG_REPORT, requests: [new Uint8Array()], read: readDocumentReport, skip }
  const nodes = await queryNodes(membership, host.clock.boottimeMs, query)
  const { members, known, services } = clusterState()
  const live = known.filter(({ status }) => status === 'alive' || status === 'suspect')
  const unhealthy = services.states.filter(({ group, ipv6Group, byVip }) =>
    [group, ipv6Group, ...byVip.values()].every((one) =>
      live.every(({ index }) => one?.backends.get(index)?.health !== 'healthy'),
    ),
  )
  return {
    nodes,
    advertised: Object.fromEntries(members.map(({ record }) => [record.id, record.document?.version ?? 0])),
    unhealthy: unhealthy.map(({ service }) => service.name),
  }
}

async function validate(
  { host, membership, file }: ConfigSources,
  { services, toFiles, skip }: z.output<typeof validateBody>,
): Promise<ValidateJson> {
  const json = Buffer.from(JSON.stringify(services))
  if (json.length > SERVICES_BYTES_MAX) {
    const message = `the services are too large (${json.length} bytes as JSON, limit ${SERVICES_BYTES_MAX})`
    throw new NodeError('E_CONFIG_INVALID', message, { remedy: 'use fewer services or shorter lists' })
  }
  const query = { topic: TOPIC_CONFIG_VALIDATE, requests: encodePages(json, toFiles), read: readValidation, skip }
  const nodes = await queryNodes(membership, host.clock.boottimeMs, query)
  const members = membership.members()
  const uses = (toFiles ? [] : resolveServices(services, file()).services).flatMap((entry) =>
    [...(entry.nodes ?? []), ...(entry.backups ?? [])].map((selector) => ({ selector, name: nameOfEntry(entry) })),
  )
  const warnings = [...Map.groupBy(uses, ({ selector }) => selector)]
    .filter(([selector]) => !members.some(({ record }) => matches(selector, record)))
    .map(([selector, users]) => `${someOf(users.map(({ name }) => name))}: ${selector} matches no node`)
  return { nodes, warnings }
}
