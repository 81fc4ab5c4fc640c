/** Renders `dpr status --cluster`: the health summary, current problems, the nodes and the services. */
import type { ClusterJson, UnresponsiveNodeJson } from '../node/base/schema/cluster-api.ts'
import type { HostColumnName } from '../node/interfaces/display/columns.ts'
import { dnsFacts } from '../node/interfaces/display/dns.ts'
import { headline } from '../node/interfaces/display/headline.ts'
import { mixedSourcesText, SERVICE_COLUMNS } from '../node/interfaces/display/requests.ts'
import { serviceCountsText, shownState } from '../node/interfaces/display/service-texts.ts'
import { serviceStatuses } from '../node/interfaces/display/services.ts'
import { withStates } from '../node/interfaces/display/states.ts'
import { notes, problems, problemText } from '../node/interfaces/display/problems.ts'
import { mostImportant, type Paint } from '../node/base/format.ts'
import { hostTable } from './host-columns.ts'
import { serviceTable } from './service-table.ts'
import { factTable, paragraph, textTable, type TextColumn } from './tables.ts'

const COLUMNS: readonly HostColumnName[] = [
  'host',
  'states',
  'role',
  'load',
  'requests',
  'p50',
  'p99',
  'capacity',
  'flows',
  'sent',
  'announces',
  'dropped',
  'version',
  'up',
]

/** Maximum numbers of problems and services listed. The others are only counted. */
const PROBLEMS_MAX = 32
const SERVICES_MAX = 16

export function clusterTable(cluster: ClusterJson, paint: Paint, width = Infinity): string {
  const { by, hosts } = cluster
  const facts: [string, string][] = [
    ['average load', `${cluster.clusterLoad.toFixed(2)}, policy ${cluster.policy}, as seen by ${by}`],
  ]
  const mixed = mixedSourcesText(withStates(hosts), by)
  if (mixed !== undefined) facts.push(['load sources', mixed])
  facts.push(...dnsRows(cluster, paint))
  const summary = headline(cluster).map(({ text, tone }) => paint(tone, text))
  return [
    paragraph(summary.join('; '), width),
    ...problemLines(cluster, paint).map((line) => paragraph(line, width)),
    ...notes(cluster.conditions).map((text) => paragraph(`note: ${text}`, width)),
    '',
    hostTable(COLUMNS, hosts, paint, width),
    '',
    ...serviceLines(cluster, paint, width),
    '',
    ...requestTable(cluster, width),
    factTable(facts, width),
  ].join('\n')
}

function problemLines(cluster: ClusterJson, paint: Paint): string[] {
  const found = problems(cluster)
  const lines = found.slice(0, PROBLEMS_MAX).map((one) => paint(one.tone, problemText(one)))
  return found.length > lines.length ? [...lines, `${found.length - lines.length} more; see dpr top --once`] : lines
}

/** Renders one row per service. If there are many services, those that are up are only counted. */
function serviceLines(cluster: ClusterJson, paint: Paint, width: number): string[] {
  const all = serviceStatuses(cluster)
  if (all.length === 0) return [serviceCountsText(all)]
  const shown = all.length <= SERVICES_MAX ? all : all.slice(0, SERVICES_MAX).filter((one) => shownState(one) !== 'up')
  const others = all.slice(shown.length)
  const count = `${serviceCountsText(others, shown.length === 0 ? 'service' : 'other service')}; see dpr services`
  return [
    ...(shown.length > 0 ? [serviceTable(shown, { policy: cluster.policy, paint, width })] : []),
    ...(others.length > 0 ? [paragraph(count, width)] : []),
  ]
}

/** Returns one row per DNS record that the cluster updates. */
export function dnsRows(status: Parameters<typeof dnsFacts>[0], paint: Paint): [string, string][] {
  return dnsFacts(status).map(({ subject, text, tone }) => [
    `DNS ${subject}`,
    tone === 'good' ? text : paint(tone, text),
  ])
}

/**
 * Renders the request statistics of the busiest services, with one row per node and service. Returns nothing if there
 * is only one service, because the node table already shows the same values.
 */
function requestTable({ hosts }: ClusterJson, width: number): string[] {
  const figures = hosts.flatMap(({ name, own }) => (own?.requests?.services ?? []).map((one) => ({ name, ...one })))
  const byService = Map.groupBy(figures, ({ service }) => service)
  if (byService.size < 2) return []
  const columns: TextColumn[] = [
    { title: 'SERVICE' },
    { title: 'NODE' },
    ...SERVICE_COLUMNS.map(({ title }, i): TextColumn => ({ title: title.toUpperCase(), align: 'right', leave: -i })),
  ]
  const rows = mostImportant([...byService.values()], SERVICES_MAX, (some) =>
    some.reduce((sum, one) => sum + one.responses, 0),
  )
    .flat()
    .map((one) => [one.service, one.name, ...SERVICE_COLUMNS.map(({ text }) => text(one))])
  return [textTable(columns, rows, width), '']
}

/**
 * Returns one line for each node that did not respond. Callers print the lines below a list that lacks those nodes'
 * entries.
 */
export function unresponsiveText(unresponsive: readonly UnresponsiveNodeJson[], paint: Paint): string {
  return unresponsive.map(({ name, why }) => `\n${paint('warning', `no response from ${name}: ${why}`)}`).join('')
}
