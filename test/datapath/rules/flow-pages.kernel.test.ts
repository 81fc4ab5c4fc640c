/**
 * Lists a large flow table repeatedly while a real worker processes packets. A client in another namespace connects to
 * a port without a service, and the kernel answers with a RST.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { FlowEntry } from '../../../datapath/flows/flow.ts'
import { pagesOf } from '../../../datapath/flows/pages.ts'
import type { WorkerDatapath } from '../../../datapath/tun/worker-datapath.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { untilPasses } from '../../patience.ts'
import { member } from '../../../lab/harness/core-harness.ts'
import { connectClient, P, startWorker } from './steered-worker.ts'

const ENTRIES = 200_000
const CAPACITY = 1_048_576

/** Program of the client: connects again and again, and says every 100 times how long the slowest and the median took. */
const PROBE = `
const { connect } = require('net')
let times = []
function next() {
  const start = performance.now()
  connect({ host: '${P}', port: 81 }).on('error', (error) => {
    if (error.code !== 'ECONNREFUSED') console.log(JSON.stringify({ error: error.code }))
    times.push(performance.now() - start)
    if (times.length === 100) {
      times.sort((a, b) => a - b)
      console.log(JSON.stringify({ median: times[50], max: times[99] }))
      times = []
    }
    setImmediate(next)
  })
}
process.stdin.once('data', next)
`

interface Report {
  error?: string
  median: number
  max: number
}

const client = spawn('unshare', ['--net', process.execPath, '-e', PROBE], { stdio: ['pipe', 'pipe', 'inherit'] })
const reports: Report[] = []
createInterface({ input: client.stdout }).on('line', (line) => reports.push(JSON.parse(line) as Report))
enterOwnNetworkNamespace()
let datapath: WorkerDatapath

beforeAll(async () => {
  await connectClient(client.pid!)
  datapath = await startWorker(CAPACITY, [member('b', '10.77.9.2')])
})
afterAll(async () => {
  client.kill('SIGKILL')
  await once(client, 'exit')
  await datapath.close()
})

function flow(i: number): FlowEntry {
  return {
    protocol: 6,
    clientAddress: 0x0a63_0000 + (i >>> 15),
    clientPort: 1_024 + (i & 0x7fff),
    vip: parseIpv4(P),
    servicePort: 80,
    destination: i % 4 === 0 ? 0 : 1,
    state: 'established',
  }
}

async function nextReport(): Promise<Report> {
  const seen = reports.length
  await untilPasses(() => expect(reports.length).toBeGreaterThan(seen + 1), { everyMs: 5 })
  return reports.at(-1)!
}

it(`lists ${ENTRIES} imported entries exactly once while packets are processed`, async () => {
  client.stdin.write('go\n')
  const quiet = await nextReport()
  const startMs = performance.now()
  expect(await datapath.importFlows(Array.from({ length: ENTRIES }, (_, i) => flow(i)))).toBe(ENTRIES)
  const importMs = performance.now() - startMs
  const during = reports.length
  const lists: number[] = []
  for (let round = 0; round < 20 || reports.length < during + 10; round++) {
    const listMs = performance.now()
    const seen = new Set<number>()
    let pages = 0
    const filter = round % 2 === 0 ? {} : { destination: { index: 1, generation: 1 } }
    for await (const page of pagesOf(datapath, filter)) {
      pages++
      for (const [i, client32] of page.client.entries()) seen.add(client32 * 65_536 + (page.ports[i]! >>> 16))
    }
    lists.push(performance.now() - listMs)
    expect(seen.size).toBe(round % 2 === 0 ? ENTRIES : (ENTRIES * 3) / 4)
    expect(pages).toBeGreaterThanOrEqual(CAPACITY / 16_384)
  }
  // The first report is left out: it began while flows were still being imported.
  const slowest = reports.slice(during + 1).map(({ max }) => max)
  const middle = (values: readonly number[]): number => values.toSorted((a, b) => a - b)[values.length >> 1]!
  console.log(
    `import ${importMs.toFixed(0)} ms, list ${middle(lists).toFixed(0)} ms; slowest of 100 refused connections: ` +
      `quiet ${quiet.max.toFixed(1)} ms, listing ${middle(slowest).toFixed(1)} ms (median of ${slowest.length})`,
  )
  expect(reports.filter(({ error }) => error !== undefined)).toEqual([])
  expect(datapath.state().flowEntries).toBe(ENTRIES)
})

it('counts entries without returning rows, and counts every packet', async () => {
  let matched = 0
  for await (const page of pagesOf(datapath, { client: { base: 0x0a63_0000, prefixLength: 31 } }, () => 0)) {
    matched += page.matched
  }
  expect(matched).toBe(65_536)
  const { counters } = datapath.state()
  const { packetsIn, packetsLocal, packetsDropped, packetsOther } = counters
  expect(packetsLocal).toBeGreaterThan(1_000)
  expect(packetsIn - packetsLocal - packetsDropped - packetsOther).toBeLessThanOrEqual(64)
})
