/** The services in `dpr top`: the panel on the main page, the service list and the details of a service. Does no I/O. */
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import {
  healthyCountText,
  nodesWorstFirst,
  serviceTone,
  serviceCountsText,
  serviceFacts,
  serviceSearchText,
  shownState,
  stateText,
} from '../../node/interfaces/display/service-texts.ts'
import { serviceStatuses } from '../../node/interfaces/display/services.ts'
import { SERVICE_TABLE, serviceNodeTable, type TerminalColumn } from '../service-table.ts'
import { factLines, flowing, table, type ScreenLine, type ScreenTable } from './lines.ts'
import { MARK_WIDTH, type Sheet } from './sheet.ts'

/** Maximum number of services named in the panel. */
const PANEL_SERVICES_MAX = 8

/** Lists the services as `mail down, 0 of 2 healthy`. If there are many, counts them and names only problems. */
export function servicePanelLines(cluster: ClusterJson, width: number): ScreenLine[] {
  const all = serviceStatuses(cluster)
  if (all.length === 0) return [[{ text: 'none' }]]
  const isMany = all.length > PANEL_SERVICES_MAX
  const pieces = all
    .slice(0, PANEL_SERVICES_MAX)
    .filter((one) => !isMany || shownState(one) !== 'up')
    .map((one): ScreenLine => [
      { text: `${one.service} ` },
      { text: stateText(one), style: serviceTone(one) },
      { text: `, ${healthyCountText(one)}` },
    ])
  return flowing(isMany ? [[{ text: `${serviceCountsText(all)} (press v)` }], ...pieces] : pieces, '   ', width)
}

export function servicesSheet(cluster: ClusterJson, filter: string, columns: number): Sheet {
  const wanted = filter.toLowerCase()
  const services = serviceStatuses(cluster).filter(
    (one) => wanted === '' || serviceSearchText(one).toLowerCase().includes(wanted),
  )
  const { head, rows, left } = tableOf(SERVICE_TABLE, services, cluster, columns - MARK_WIDTH)
  return {
    head: [head],
    rows: rows.map((line, at) => ({ key: services[at]!.service, line })),
    chooses: true,
    left,
    none: wanted === '' ? 'no services' : 'no matching services',
  }
}

export function serviceLines(name: string, cluster: ClusterJson, columns: number): ScreenLine[] {
  const one = serviceStatuses(cluster).find(({ service }) => service === name)
  if (one === undefined) return [[{ text: `${name} is no longer a service`, style: 'bad' }]]
  const state = ['state', `${stateText(one)}, ${healthyCountText(one)}`, serviceTone(one)] as const
  const facts = factLines([state, ...serviceFacts(one, cluster.policy)], columns)
  const { head, rows } = tableOf(serviceNodeTable(one), nodesWorstFirst(one), cluster, columns)
  return rows.length === 0 ? facts : [...facts, [], head, ...rows]
}

function tableOf<Row>(
  columns: readonly TerminalColumn<Row>[],
  rows: readonly Row[],
  { policy }: ClusterJson,
  width: number,
): ScreenTable {
  const lines = rows.map((row) =>
    columns.map(({ text, tone }) => ({ text: text(row, policy), ...(tone && { style: tone(row) }) })),
  )
  return table(columns, lines, width)
}
