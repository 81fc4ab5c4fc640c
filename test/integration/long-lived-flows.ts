/** Long-lived client connections that verify every byte, for tests that change the cluster under load. */
import { expect, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import type { FlowsReport } from '../../lab/load/report.ts'
import { eventually } from '../patience.ts'
import { startLoad } from '../../lab/load/clients.ts'
import { urlOf } from '../../lab/spec.ts'

const CONNECTIONS = 4
const STOP_MS = 5_000

export interface HeldFlows {
  latest: () => FlowsReport | undefined
  stop: () => Promise<void>
}

/** Opens connections, which end with the test at the latest. */
export function openFlows(lab: Lab, address: string): HeldFlows {
  let latest: FlowsReport | undefined
  const args = [
    'flows',
    '--url',
    urlOf(address),
    '--connections',
    String(CONNECTIONS),
    '--interval-ms',
    '50',
    '--duration-s',
    '300',
  ]
  const load = startLoad(lab, args, (line) => {
    if (line.type === 'flows' || line.type === 'flows-summary') latest = line
  })
  onTestFinished(() => load.stop(STOP_MS))
  return { latest: () => latest, stop: () => load.stop(STOP_MS) }
}

/** Waits until the connections have moved verified bytes in both directions after the call; none may have broken meanwhile. */
export async function goOn(flows: HeldFlows): Promise<void> {
  const start = flows.latest()
  const now = await eventually(
    'flows',
    () => flows.latest(),
    (report) =>
      report?.opened === CONNECTIONS &&
      report.second >= (start?.second ?? 0) + 2 &&
      report.verifiedBytes > (start?.verifiedBytes ?? 0) &&
      Object.keys(report.stalledByHost).length === 0,
  )
  expect(now).toMatchObject({ opened: CONNECTIONS, open: CONNECTIONS, broken: 0, corrupted: 0 })
}
