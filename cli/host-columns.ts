/** Renders node tables in a terminal, and defines how each column adapts to a narrow one. */
import { columnsFor, HOST_COLUMNS, type HostColumn, type HostColumnName } from '../node/interfaces/display/columns.ts'
import { withStates, type KnownHost } from '../node/interfaces/display/states.ts'
import type { Paint } from '../node/base/format.ts'
import { textTable, type TextColumn } from './tables.ts'

/** Minimum width and hiding order of each column. Node, status and load are never hidden. */
const COLUMN_LAYOUT: Readonly<Record<HostColumnName, Omit<TextColumn, 'title' | 'align'>>> = {
  host: { least: 17 },
  member: { least: 17 },
  status: {},
  states: { least: 8 },
  role: { least: 7, leave: 18 },
  load: {},
  flows: {},
  requests: { leave: 17 },
  p99: { leave: 16 },
  mean: { leave: 16 },
  capacity: { leave: 15 },
  p50: { leave: 14 },
  new: { leave: 13 },
  packets: { leave: 12 },
  sent: { least: 18, leave: 10 },
  announces: { least: 12, leave: 9, short: (cell) => cell.replaceAll(/ \(epoch \d+\)/gu, '') },
  address: { leave: 8 },
  labels: { least: 12, leave: 8 },
  mode: { leave: 7 },
  fromHere: { least: 4, leave: 6 },
  eligible: { least: 5 },
  drops: { leave: 5 },
  dropped: { leave: 5 },
  warnings: { leave: 5 },
  homes: { least: 12, leave: 4 },
  report: { leave: 3 },
  up: { leave: 2 },
  version: { least: 7, leave: 1 },
}

export function terminalColumn(name: HostColumnName): TextColumn {
  const { title, isNumber }: HostColumn = HOST_COLUMNS[name]
  return { title: title.toUpperCase(), ...(isNumber && { align: 'right' }), ...COLUMN_LAYOUT[name] }
}

/** Renders one row per node, in the given order. */
export function hostTable(
  wanted: readonly HostColumnName[],
  hosts: readonly KnownHost[],
  paint: Paint,
  width: number,
): string {
  const names = columnsFor(wanted, hosts)
  const columns = names.map((name): HostColumn => HOST_COLUMNS[name])
  const rows = withStates(hosts).map((host) =>
    columns.map(({ text: words, tone }) => {
      const meant = tone?.(host)
      return meant === undefined ? words(host) : paint(meant, words(host))
    }),
  )
  return textTable(names.map(terminalColumn), rows, width)
}
