/** Test fixtures for the verdicts of benchmarks. */
import { expect } from 'vitest'
import type { DatapathSample } from '../../../lab/bench/datapath/datapath-alone.ts'
import type { ResultTable } from '../../../lab/bench/tables.ts'
import type { WorkSummary } from '../../../lab/load/work.ts'

export const WRK = { requests: 1_000, requestsPerSecond: 10_000, socketErrors: 0, badAnswers: 0 }

/** Returns the cells of a row by their column headings, or `{ refused }` with the reasons. */
export function cellsOf({ rows, columns }: ResultTable, index = 0): Record<string, string> {
  const row = rows[index]!
  if ('refused' in row) return { refused: row.refused.join('; ') }
  return Object.fromEntries(columns.map((column, i) => [column, row.cells[i]!]))
}

export const refused = (reason: RegExp) => ({ refused: expect.stringMatching(reason) as unknown })

/** Summary of a load generator that ran for 10 s. */
export function workSummary(byHost: Record<string, number>, changes: Partial<WorkSummary> = {}): WorkSummary {
  const times = { mean: 1, p50: 1, p90: 2, p99: 3, p999: 4, max: 5 }
  const answered = Object.values(byHost).reduce((sum, count) => sum + count, 0)
  const counts = { seconds: 10, requestedPerS: 100, achievedPerS: answered / 10, answered, failed: 0, bytes: 0 }
  return { type: 'work-summary', ...counts, errors: {}, byHost, getMs: times, dueMs: times, processors: 1, ...changes }
}

export type SampleChanges = Partial<DatapathSample & Record<'full' | 'sent' | 'lost' | 'delivered', number>>

/** `full` counts drops at the TUN device. `sent` and `lost` count packets on eth0. */
export function datapathSample({ full = 0, sent = 0, lost = 0, delivered = 0, ...changes }: SampleChanges = {}) {
  const link = { rxBytes: 0, rxPackets: 0, rxDropped: 0, txBytes: 0, txPackets: sent, txDropped: lost }
  const links = { eth0: link, device: { ...link, txDropped: full }, deliveredPackets: delivered }
  const packets = { packetsLocal: 0, packetsMac: 0, packetsIpip: 0, packetsHeld: 0, drops: {} }
  return { atMs: 0, flowEntries: 1, ...packets, workerCpuMs: 0, workerWaitMs: 0, links, ...changes }
}
