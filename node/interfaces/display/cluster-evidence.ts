/**
 * Merges what the nodes have observed of the clients' path. A failure is confirmed if the queried node reports it, or
 * two nodes do, or a node reports it about itself. So one malicious node cannot make another node's address fail. This
 * module does no I/O and also runs in the browser.
 */
import type { ConditionJson } from '../../base/conditions/condition.ts'
import { conditionType, DERIVED_CONDITIONS } from '../../base/conditions/table.ts'
import type { AddressJson, ServiceSettingsJson } from '../../base/schema/control-api.ts'
import type { EvidenceJson, VerdictJson } from '../../base/schema/evidence-api.ts'
import { verdictReader } from './packed-evidence.ts'
import type { KnownHost } from './states.ts'

type KnownAddress = Pick<AddressJson, 'address' | 'announcer' | 'anycast' | 'floatingIp'>

export interface ServiceSources {
  readonly hosts: readonly KnownHost[]
  readonly addresses: readonly KnownAddress[]
  readonly services: readonly ServiceSettingsJson[]
}

export type SubjectVerdict = VerdictJson & { subject: string }

interface MergedEvidence {
  /** Each outage once. It is critical only if it is confirmed. */
  outages: ConditionJson[]
  /** Undefined if no node reports evidence. */
  evidence: EvidenceJson | undefined
}

/** Several parts of a view need the evidence of the same cluster state. */
const known = new WeakMap<ServiceSources, MergedEvidence>()

export function clusterEvidence(cluster: ServiceSources): MergedEvidence {
  const cached = known.get(cluster)
  if (cached !== undefined) return cached
  const outages = mergedOutages(cluster)
  const hosts = cluster.hosts.filter(({ own }) => own?.evidence).toSorted((a, b) => Number(b.self) - Number(a.self))
  const merge = (kind: keyof EvidenceJson, subjects: readonly string[]): SubjectVerdict[] => {
    const read = verdictReader(subjects)
    const bySubject = Map.groupBy(outages, ({ subject }) => subject)
    return subjects.map((subject) => ({
      subject,
      ...mergedVerdict(bySubject.get(subject) ?? [], hosts, ({ own }) => read(own!.evidence![kind], subject)),
    }))
  }
  const addresses = cluster.addresses.map(({ address }) => address)
  const services = cluster.services?.map(({ service }) => service) ?? []
  const evidence = hosts[0] && {
    addresses: merge('addresses', addresses).map(({ subject, ...rest }) => ({ address: subject, ...rest })),
    services: merge('services', services).map(({ subject, ...rest }) => ({ service: subject, ...rest })),
  }
  known.set(cluster, { outages, evidence })
  return { outages, evidence }
}

/** Whether a node's condition says that clients get no answers. This includes the codes of newer versions. */
export function isOutageReport({ code, severity, about }: ConditionJson): boolean {
  if (code === 'split-brain' || Object.hasOwn(DERIVED_CONDITIONS, code) || severity === 'info') return false
  return (
    (about === 'address' || about === 'service') &&
    (severity === 'critical' || conditionType(code)?.headline !== undefined)
  )
}

/** Returns the names of the nodes at which the clients of an address arrive. */
export function entryNodesOf({ announcer, anycast, floatingIp }: KnownAddress): readonly string[] {
  const name = floatingIp === undefined ? announcer : floatingIp.receiver
  return anycast ?? (name === null ? [] : [name])
}

export function isOfferedAt(
  { vips, exceptVips }: Pick<ServiceSettingsJson, 'vips' | 'exceptVips'>,
  address: string,
): boolean {
  return vips?.includes(address) ?? exceptVips?.includes(address) !== true
}

function mergedOutages({ hosts, addresses }: ServiceSources): ConditionJson[] {
  const entries = new Map(addresses.map((one) => [one.address, entryNodesOf(one)]))
  const reports = hosts.flatMap((host) =>
    (host.own?.conditions ?? []).filter(isOutageReport).map((one) => {
      const { code, about, subject, related } = one
      const at = about === 'address' ? [subject] : (related?.address ?? [])
      const isOwnServer = code === 'service-unanswered' && at.length === 0
      const isAboutItself = isOwnServer
        ? host.services.some(({ service, excluded }) => service === subject && excluded !== true)
        : at.length > 0 && at.every((address) => entries.get(address)?.includes(host.name))
      const key = JSON.stringify([code, subject, isOwnServer ? host.id : at])
      return { one, host, key, trust: host.self ? 2 : Number(isAboutItself) }
    }),
  )
  const critical = reports.filter(({ one }) => one.severity === 'critical')
  const witnesses = Map.groupBy(critical, ({ one }) => one.subject)
  const byTrust = reports.toSorted((a, b) => b.trust - a.trust)
  return [...Map.groupBy(byTrust, ({ key }) => key).values()].map((same): ConditionJson => {
    const { one, host, trust } = same.find((report) => report.one.severity === 'critical') ?? same[0]!
    const reported = { ...one, reportedBy: host.name }
    if (trust > 0 || witnesses.get(one.subject)?.some((other) => other.host !== host)) return reported
    return { ...reported, severity: 'warning', text: `${one.text} (only ${host.name} reports this)` }
  })
}

/** @param hosts the queried node first */
function mergedVerdict(
  outages: readonly ConditionJson[],
  hosts: readonly KnownHost[],
  verdictOf: (host: KnownHost) => VerdictJson | undefined,
): VerdictJson {
  const confirmed = outages.find(({ severity }) => severity === 'critical')
  if (confirmed) return { state: 'failing', why: confirmed.text }
  const byState = Map.groupBy(hosts, (host) => verdictOf(host)?.state)
  // A node lists only its first conditions, but has a verdict for every subject.
  const [failing, second] = byState.get('failing') ?? []
  if (failing && (failing.self || second)) return verdictOf(failing)!
  if (outages[0]) return { state: 'unverified', why: outages[0].text }
  const [answering] = byState.get('answering') ?? []
  if (answering && !failing) return verdictOf(answering)!
  const host = failing ?? mostInformative(byState.get('unverified') ?? [], (one) => verdictOf(one)!.why)
  if (host === undefined) return { state: 'unverified', why: 'no node reports on it' }
  const { why } = verdictOf(host)!
  return { state: 'unverified', why: host.self ? why : `${host.name} reports: ${why}` }
}

/** Selects the item with the most detailed reason. That another node is the prober says least. */
export function mostInformative<Item>(items: readonly Item[], whyOf: (item: Item) => string): Item | undefined {
  const detail = (why: string): number => (why.endsWith('has not probed it') ? 0 : why.length)
  let best = items[0]
  for (const item of items) if (detail(whyOf(item)) > detail(whyOf(best!))) best = item
  return best
}

/** Lists the verdicts of the addresses, then those of the services. */
export function verdictsOf({ addresses, services }: EvidenceJson): SubjectVerdict[] {
  return [
    ...addresses.map(({ address, state, why }) => ({ subject: address, state, why })),
    ...services.map(({ service, state, why }) => ({ subject: service, state, why })),
  ]
}
