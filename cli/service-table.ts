/** Renders the status of services in a terminal, and defines how each column adapts to a narrow one. */
import type { ServiceNodeJson, ServiceStatusJson } from '../node/base/schema/cluster-api.ts'
import type { Paint } from '../node/base/format.ts'
import {
  healthyCountText,
  nodeColumnsOf,
  nodesWorstFirst,
  SERVICE_NODE_COLUMNS,
  SERVICE_STATUS_COLUMNS,
  serviceTone,
  serviceFacts,
  stateText,
  type StatusColumn,
} from '../node/interfaces/display/service-texts.ts'
import { factTable, textTable, type TextColumn } from './tables.ts'

export type TerminalColumn<Row> = StatusColumn<Row> & TextColumn

function laidOut<Name extends string, Row>(
  columns: Readonly<Record<Name, StatusColumn<Row>>>,
  layout: Partial<Record<Name, Omit<TextColumn, 'title'>>>,
  names = Object.keys(columns) as Name[],
): TerminalColumn<Row>[] {
  return names.map((name) => ({
    ...columns[name],
    title: columns[name].title.toUpperCase(),
    ...layout[name],
  }))
}

export const SERVICE_TABLE: readonly TerminalColumn<ServiceStatusJson>[] = laidOut(SERVICE_STATUS_COLUMNS, {
  service: { least: 17 },
  state: { least: 18 },
  ports: { least: 12, leave: 4 },
  vips: { least: 15, leave: 3 },
  policy: { leave: 2 },
  access: { leave: 1 },
  notes: { least: 20, leave: 5 },
})

export function serviceNodeTable(service: ServiceStatusJson): TerminalColumn<ServiceNodeJson>[] {
  return laidOut(
    SERVICE_NODE_COLUMNS,
    {
      node: { least: 17 },
      health: { least: 14 },
      pods: { align: 'right' },
      since: { align: 'right', leave: 1 },
      share: { align: 'right', leave: 2 },
      reason: { least: 20, leave: 3 },
    },
    nodeColumnsOf(service),
  )
}

interface Rendering {
  /** The cluster's policy. */
  policy: string
  paint: Paint
  width: number
}

function render<Row>(
  columns: readonly TerminalColumn<Row>[],
  rows: readonly Row[],
  { policy, paint, width }: Rendering,
): string {
  const cells = rows.map((row) =>
    columns.map(({ text, tone }) => (tone === undefined ? text(row, policy) : paint(tone(row), text(row, policy)))),
  )
  return textTable(columns, cells, width)
}

/** Renders one row per service, in the given order. */
export function serviceTable(services: readonly ServiceStatusJson[], rendering: Rendering): string {
  return render(SERVICE_TABLE, services, rendering)
}

/** Renders one service: its state, its settings and one row per node that runs it. */
export function serviceDetails(service: ServiceStatusJson, rendering: Rendering): string {
  const { policy, paint, width } = rendering
  const state = paint(serviceTone(service), `${stateText(service)}, ${healthyCountText(service)}`)
  const facts = factTable([['service', service.service], ['state', state], ...serviceFacts(service, policy)], width)
  if (service.nodes.length === 0) return facts
  return `${facts}\n\n${render(serviceNodeTable(service), nodesWorstFirst(service), rendering)}`
}
