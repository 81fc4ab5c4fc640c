/** Implements `dpr health accept`: collects the changed responses of all nodes, and has all nodes accept them. */
import type { Member, Membership } from '../../../../gossip/types.ts'
import { checkOf } from '../../../base/config/implied-check.ts'
import { NodeError } from '../../../base/errors.ts'
import { someOf } from '../../../base/format.ts'
import type { AcceptJson } from '../../../base/schema/deploy-api.ts'
import type { Service } from '../../../state/services/service.ts'
import { present } from '../../../state/claims.ts'
import { ACCEPTANCE_MS } from './baseline.ts'
import { askInBatches, type Acceptance, type Request } from './messages.ts'
import { responseText } from './response.ts'

type Cluster = Pick<Membership, 'ask' | 'members'>

/**
 * @param status the status to accept, instead of the changed responses
 * @throws NodeError E_USAGE if the service has no `web` check, or if nodes have different changes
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
  if (status === undefined) refuseIfDifferent(changed)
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

/** One of several different changes is probably a fault, which must not become normal on all nodes. */
function refuseIfDifferent(changed: readonly (Acceptance & { node: string })[]): void {
  const nodes = [...Map.groupBy(changed, ({ node }) => node)].map(([node, some]) => {
    const texts = some.map(({ service, response }) => `${service}: ${responseText(response)}`)
    return { node, texts: [...new Set(texts)].toSorted() }
  })
  const groups = [...Map.groupBy(nodes, ({ texts }) => texts.join()).values()]
  if (groups.length <= 1) return
  const shown = groups.map((some) => `${someOf(namesOf(some))} (${someOf(some[0]!.texts)})`).toSorted()
  const remedy = 'select the intended change with a service name or --status, or repair the broken nodes first'
  throw new NodeError('E_USAGE', `nothing accepted, because the changes differ: ${someOf(shown)}`, { remedy })
}

export function acceptAdvice(services: readonly string[]): string {
  return `if that is intended, run dpr health accept${services.length === 1 ? ` ${services[0]}` : ''}`
}

export function broadcast(cluster: Cluster, type: 'accept' | 'revoke', all: readonly Acceptance[]) {
  return askAll(cluster, all, (responses) => ({ type, responses }))
}

function askAll<Item>(cluster: Cluster, items: readonly Item[], requestOf: (batch: Item[]) => Request) {
  const ask = async (member: Member) => ({
    node: member.record.name,
    reports: present(member) ? await askInBatches(cluster, member.record.id, items, requestOf) : undefined,
  })
  return Promise.all(cluster.members().map(ask))
}

function namesOf(some: readonly { node: string }[]): string[] {
  return [...new Set(some.map(({ node }) => node))].toSorted()
}

function webServices(services: readonly Service[], selected: string | undefined): string[] {
  const names = services.filter((service) => checkOf(service)?.type === 'web').map(({ name }) => name)
  if (selected === undefined ? names.length > 0 : names.includes(selected)) return selected ? [selected] : names
  const named = selected === undefined ? '' : ` named ${JSON.stringify(selected)}`
  const remedy = names.length > 0 ? `use one of ${someOf(names)}` : 'only checks of type web learn responses'
  throw new NodeError('E_USAGE', `no service${named} has a web check`, { remedy })
}
