/** Renders `dpr status --cluster`: the health summary, current problems and one row per node. */
import type { ClusterJson, UnresponsiveNodeJson } from '../node/api/cluster-api.ts'
import type { HostColumnName } from '../node/hosts/columns.ts'
import { dnsFacts } from '../node/hosts/dns.ts'
import { headline } from '../node/hosts/headline.ts'
import { mixedSourcesText, SERVICE_COLUMNS } from '../node/hosts/requests.ts'
import { withStates } from '../node/hosts/states.ts'
import { problems, problemText } from '../node/hosts/problems.ts'
import type { Paint } from '../node/format.ts'
import { hostTable } from './host-columns.ts'
import { factTable, paragraph, textTable, type TextColumn } from './tables.ts'

const COLUMNS: readonly HostColumnName[] = [
  'host',
  'states',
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

export function clusterTable(cluster: ClusterJson, paint: Paint, width = Infinity): string {
  const { by, hosts } = cluster
  const facts: [string, string][] = [
    ['average load', `${cluster.clusterLoad.toFixed(2)}, policy ${cluster.policy}, as seen by ${by}`],
  ]
  const mixed = mixedSourcesText(withStates(hosts), by)
  if (mixed !== undefined) facts.push(['load sources', mixed])
  facts.push(...dnsRows(cluster, paint))
  const summary = headline(hosts).map(({ text, tone }) => paint(tone, text))
  return [
    paragraph(summary.join('; '), width),
    ...problems(cluster).map((one) => paragraph(paint(one.tone, problemText(one)), width)),
    '',
    hostTable(COLUMNS, hosts, paint, width),
    '',
    ...serviceTable(cluster, width),
    factTable(facts, width),
  ].join('\n')
}

/** Returns one row per DNS record that the cluster updates. */
export function dnsRows(status: Parameters<typeof dnsFacts>[0], paint: Paint): [string, string][] {
  return dnsFacts(status).map(({ subject, text, tone }) => [
    `DNS ${subject}`,
    tone === 'good' ? text : paint(tone, text),
  ])
}

/**
 * Renders one row per node and service. Returns nothing if there is only one service, because the node table already
 * shows the same values.
 */
function serviceTable({ hosts }: ClusterJson, width: number): string[] {
  const figures = hosts.flatMap(({ name, own }) => (own?.requests?.services ?? []).map((one) => ({ name, ...one })))
  const byService = Map.groupBy(figures, ({ service }) => service)
  if (byService.size < 2) return []
  const columns: TextColumn[] = [
    { title: 'SERVICE' },
    { title: 'NODE' },
    ...SERVICE_COLUMNS.map(({ title }, i): TextColumn => ({ title: title.toUpperCase(), align: 'right', leave: -i })),
  ]
  const rows = [...byService.values()]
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
