/** Implements `dpr health accept`: collects the changed responses of all nodes, and has all nodes accept them. */
import type { Member, Membership } from '../../../../gossip/types.ts'
import { NodeError } from '../../../base/errors.ts'
import { someOf } from '../../../base/format.ts'
import type { AcceptJson } from '../../../base/schema/deploy-api.ts'
import type { Service } from '../../../state/services/service.ts'
import { ACCEPTANCE_MS } from './baseline.ts'
import { askInBatches, type Acceptance, type Request } from './messages.ts'
import { isLiveNode } from './peer-reports.ts'
import { responseText } from './response.ts'

type Cluster = Pick<Membership, 'ask' | 'members'>

/**
 * @param status the status to accept, instead of the changed responses
 * @throws NodeError E_USAGE if the service has no `web` check
 */
export async function acceptResponses(
  cluster: Cluster,
  services: readonly Service[],
  { service: selected, status }: { service?: string | undefined; status?: number | undefined },
): Promise<AcceptJson> {
  const names = webServices(services, selected)
  const replies = await askAll(cluster, names, (batch) => ({ type: 'report', services: batch }))
  const changed = replies.flatMap(({ node, reports = [] }) =>
    reports
      .filter(({ service }) => names.includes(service))
      .flatMap(({ service, rows }) =>
        rows.flatMap(({ response, isChanged }) => (isChanged ? { service, response, node } : [])),
      ),
  )
  const wanted: Acceptance[] =
    status === undefined ? changed : names.map((service) => ({ service, response: { status, defects: [] } }))
  const keyOf = ({ service, response }: Acceptance): string => `${service} ${responseText(response)}`
  const distinct = [...new Map(wanted.map((one) => [keyOf(one), one])).values()]
  const confirmations = await broadcast(cluster, 'accept', distinct)
  const givers = Map.groupBy(changed, keyOf)
  const missed = [...replies, ...confirmations].filter(({ reports }) => reports === undefined)
  return {
    accepted: distinct.map((one) => ({
      service: one.service,
      response: responseText(one.response),
      nodes: namesOf(givers.get(keyOf(one)) ?? []),
    })),
    unreached: namesOf(missed),
    validForMs: ACCEPTANCE_MS,
  }
}

export function broadcast(cluster: Cluster, type: 'accept' | 'revoke', all: readonly Acceptance[]) {
  return askAll(cluster, all, (responses) => ({ type, responses }))
}

function askAll<Item>(cluster: Cluster, items: readonly Item[], requestOf: (batch: Item[]) => Request) {
  const ask = async (member: Member) => ({
    node: member.record.name,
    reports: isLiveNode(member) ? await askInBatches(cluster, member.record.id, items, requestOf) : undefined,
  })
  return Promise.all(cluster.members().map(ask))
}

function namesOf(some: readonly { node: string }[]): string[] {
  return [...new Set(some.map(({ node }) => node))].toSorted()
}

function webServices(services: readonly Service[], selected: string | undefined): string[] {
  const names = services.filter(({ check }) => check?.type === 'web').map(({ name }) => name)
  if (selected === undefined ? names.length > 0 : names.includes(selected)) return selected ? [selected] : names
  const named = selected === undefined ? '' : ` named ${JSON.stringify(selected)}`
  const remedy = names.length > 0 ? `use one of ${someOf(names)}` : 'only checks of type web learn responses'
  throw new NodeError('E_USAGE', `no service${named} has a web check`, { remedy })
}
