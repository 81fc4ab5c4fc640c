/** Tests the validation of bulk transfers. */
import { describe, expect, it } from 'vitest'
import { BULK_BYTES, type BulkWay, type Transfer, transferProblems } from '../../../../lab/bench/hosts/bulk.ts'
import type { DatapathCounts } from '../../../../lab/bench/labs.ts'
import type { Direction } from '../../../../lab/load/tools.ts'

const NONE: DatapathCounts = {
  flowsLocal: 0,
  flowsRedirected: 0,
  flowsReceived: 0,
  packetsLocal: 0,
  packetsMac: 0,
  packetsIpip: 0,
  packetsBypassed: 0,
  packetsPassed: 0,
  dropped: 0,
}
const WHOLE = BULK_BYTES + 5e6
const FEW = 2_000

/** Makes a transfer that went as it should. */
function good(direction: Direction, way: BulkWay): Transfer {
  const up = direction === 'upload'
  const packets = way === 'mac' ? { packetsMac: 20_000 } : { packetsIpip: 20_000 }
  const through = way !== 'direct'
  const passed = through ? (up ? WHOLE : 3e7) : FEW
  return {
    bytesPerSecond: 1e8,
    status: 200,
    bodyBytes: BULK_BYTES,
    h1Rx: passed,
    h1Tx: passed,
    h2Rx: up ? WHOLE : 3e7,
    h2Tx: up ? 3e7 : WHOLE,
    h1: through && way !== 'hop' ? { ...NONE, flowsRedirected: 1, ...packets } : NONE,
    h2: through ? { ...NONE, flowsReceived: 1, packetsLocal: 20_000 } : NONE,
    cpu: { process: 1, machine: 2 },
  }
}

describe('is valid if all data took the expected path', () => {
  const ways = ['mac', 'ipip', 'direct'] as const
  it.each(ways)('upload, %s', (way) => expect(transferProblems('upload', way, 1_000, good('upload', way))).toEqual([]))
  it.each(ways)('download, %s', (way) =>
    expect(transferProblems('download', way, 1_000, good('download', way))).toEqual([]),
  )
})

it('accepts an upload via the bare hop', () => {
  expect(transferProblems('upload', 'hop', undefined, good('upload', 'hop'))).toEqual([])
})

it('accepts any rate on an unlimited link', () => {
  const fast = { ...good('upload', 'mac'), bytesPerSecond: 2e9 }
  expect(transferProblems('upload', 'mac', undefined, fast)).toEqual([])
})

interface Bad {
  name: string
  direction: Direction
  way: BulkWay
  change?: Partial<Transfer>
  h1?: Partial<DatapathCounts>
  h2?: Partial<DatapathCounts>
  says: RegExp
}

const bad: Bad[] = [
  { name: 'an error status', direction: 'upload', way: 'mac', change: { status: 405 }, says: /returned status 405/ },
  {
    name: 'no limit',
    direction: 'upload',
    way: 'direct',
    change: { bytesPerSecond: 2e8 },
    says: /1600 Mbit.s .* 1000/,
  },
  { name: 'half a body', direction: 'download', way: 'mac', change: { bodyBytes: 5 }, says: /transferred 5 bytes/ },
  {
    name: 'bytes missing at h2',
    direction: 'upload',
    way: 'direct',
    change: { h2Rx: 5 },
    says: /5 bytes arrived at h2/,
  },
  {
    name: 'bytes that h2 never sent',
    direction: 'download',
    way: 'ipip',
    change: { h2Tx: 5 },
    says: /5 bytes left h2/,
  },
  {
    name: 'bytes that bypassed h1',
    direction: 'upload',
    way: 'ipip',
    change: { h1Rx: 5 },
    says: /5 bytes went through h1/,
  },
  {
    name: 'replies through h1',
    direction: 'download',
    way: 'mac',
    change: { h1Tx: WHOLE },
    says: /did not use direct server return/,
  },
  { name: 'a flow served locally', direction: 'upload', way: 'mac', h1: { flowsRedirected: 0 }, says: /0 flows were/ },
  {
    name: 'a flow that never reached h2',
    direction: 'upload',
    way: 'mac',
    h2: { flowsReceived: 0 },
    says: /received 0 flows/,
  },
  {
    name: 'the wrong forwarding mode',
    direction: 'download',
    way: 'ipip',
    h1: { packetsMac: 2 },
    says: /2 packets used the wrong/,
  },
  {
    name: 'no packet in this forwarding mode',
    direction: 'upload',
    way: 'mac',
    h1: { packetsMac: 0 },
    says: /no packet was forwarded via mac/,
  },
  { name: 'direct through h1', direction: 'upload', way: 'direct', change: { h1Rx: WHOLE }, says: /reached h1/ },
  {
    name: 'direct by ipip',
    direction: 'download',
    way: 'direct',
    h1: { packetsIpip: 3 },
    says: /3 packets of a direct/,
  },
  {
    name: 'bare hop traffic handled by the datapath',
    direction: 'upload',
    way: 'hop',
    h1: { packetsMac: 7 },
    says: /7 pack/,
  },
  {
    name: 'bytes that bypassed the bare hop',
    direction: 'upload',
    way: 'hop',
    change: { h1Tx: 5 },
    says: /5 bytes went through/,
  },
  {
    name: 'bare hop traffic that never reached h2',
    direction: 'upload',
    way: 'hop',
    h2: { flowsReceived: 0 },
    says: /received 0 flows/,
  },
  {
    name: "direct traffic through h2's datapath",
    direction: 'upload',
    way: 'direct',
    h2: { packetsLocal: 9 },
    says: /9 packets/,
  },
]

describe('is rejected for', () => {
  it.each(bad)('$name', ({ direction, way, change, h1, h2, says }) => {
    const run = good(direction, way)
    const changed = { ...run, ...change, h1: { ...run.h1, ...h1 }, h2: { ...run.h2, ...h2 } }
    expect(transferProblems(direction, way, 1_000, changed).join('; ')).toMatch(says)
  })
})
