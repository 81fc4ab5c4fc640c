/**
 * Summarizes the services of one node in a few phrases, however many services there are. This module does no I/O and
 * also runs in the browser.
 */
import { mostImportant, someOf, type Severity } from '../../base/format.ts'
import { podsText, serviceTone, shareText, stateText } from './service-texts.ts'
import { serviceState, type KnownHost, type ServiceFacts } from './states.ts'
import type { ServiceStatusJson } from '../../base/schema/cluster-api.ts'

/** Maximum numbers of groups, and of services named in a group. */
const GROUPS_MAX = 8
const NAMED_MAX = 8
/** A group names further services only while the names have at most this many characters together. */
const NAMED_CHARACTERS_MAX = 100

type NodeService = ServiceFacts &
  Pick<ServiceStatusJson, 'unanswered'> & {
    service: string
    share?: number
    endpoints?: number
    answer?: string | undefined
  }

export interface ServiceGroup {
  /** For example `tcp/80, tcp/443 healthy` or `mail refused for 12.0 s`. */
  text: string
  tone: Severity
}

/** Groups services by their state. If there are too many groups, the unhealthy ones are kept. */
export function serviceGroups(services: readonly NodeService[]): ServiceGroup[] {
  const stated = services.map((one) => {
    const { text, tone } = serviceState(one)
    const outage = tone !== 'bad' && one.unanswered ? { state: 'up' as const, unanswered: one.unanswered } : undefined
    const but = outage ? `, but ${stateText(outage)}` : ''
    const share = one.share === undefined ? '' : `, share ${shareText(one.share)}`
    const pods = one.endpoints === undefined ? '' : ` with ${podsText(one.endpoints)}`
    return {
      name: one.service,
      tone: outage ? serviceTone(outage) : tone,
      state: `${text}${pods}${share}${but}${one.answer === undefined ? '' : `: ${one.answer}`}`,
    }
  })
  const all = [...Map.groupBy(stated, ({ state }) => state).values()]
  const kept = mostImportant(all, GROUPS_MAX, (some) => (some[0]!.tone === 'good' ? some.length : services.length))
  const groups = kept.map((some): ServiceGroup => {
    const names = some.map(({ name }) => name)
    let most = NAMED_MAX
    while (most > 1 && names.slice(0, most).join('').length > NAMED_CHARACTERS_MAX) most--
    return { text: `${someOf(names, most)} ${some[0]!.state}`, tone: some[0]!.tone }
  })
  const others = all.filter((some) => !kept.includes(some)).flat()
  if (others.length === 0) return groups
  const unhealthy = others.filter(({ tone }) => tone !== 'good').length
  const text = `${others.length} more, ${unhealthy} of them unhealthy`
  return [...groups, { text, tone: unhealthy > 0 ? 'bad' : 'good' }]
}

/** Groups a node's services. Gossip lists all of them, and the node's status report has the details of some. */
export function hostServiceGroups({ services, own }: KnownHost): ServiceGroup[] {
  const byName = new Map<string, NodeService>()
  for (const one of [...services.filter(({ missing }) => missing !== true), ...(own?.services ?? [])]) {
    byName.set(one.service, { ...byName.get(one.service), ...one })
  }
  return serviceGroups([...byName.values()])
}
