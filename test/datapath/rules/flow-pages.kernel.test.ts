/**
 * Lists a large flow table repeatedly while a real worker processes packets. A client in another namespace connects to
 * a port without a service, and the kernel answers with a RST.
 *
 *   client 10.77.9.9 ── peer0 ══ eth0 10.77.9.1 ─ tc ─▶ dpr0 ─ worker ─▶ local stack, 10.1.9.1 on lo: RST
 */
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { FlowEntry } from '../../../datapath/datapath.ts'
import { pagesOf } from '../../../datapath/rules/flow-query.ts'
import { addLine, wantedFilters } from '../../../datapath/linux/tc.ts'
import { boottimeMs } from '../../../datapath/linux/libc.ts'
import { parseIpv4, parseMac } from '../../../datapath/packet/bytes.ts'
import { WorkerDatapath } from '../../../datapath/tun/worker-datapath.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { untilPasses } from '../../patience.ts'
import { member, tableOf } from '../../../lab/harness/core-harness.ts'

const P = '10.1.9.1'
const HOST = '10.77.9.1'
const CLIENT = '10.77.9.9'
const HOST_MAC = '02:00:00:77:09:01'
const DEVICE = 'dpr0'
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

const command = (file: string, line: string, input = ''): string =>
  execFileSync(file, line.split(' '), { input, encoding: 'utf8' })

const client = spawn('unshare', ['--net', process.execPath, '-e', PROBE], { stdio: ['pipe', 'pipe', 'inherit'] })
const reports: Report[] = []
createInterface({ input: client.stdout }).on('line', (line) => reports.push(JSON.parse(line) as Report))
enterOwnNetworkNamespace()
let datapath: WorkerDatapath

beforeAll(async () => {
  for (const name of ['all', 'default']) writeFileSync(`/proc/sys/net/ipv4/conf/${name}/rp_filter`, '0')
  command('ip', 'link set lo up')
  command('ip', `link add eth0 address ${HOST_MAC} type veth peer name peer0`)
  // The child has a namespace of its own only a moment after it was started.
  await untilPasses(() => command('ip', `link set peer0 netns ${client.pid}`), { everyMs: 50 })
  command('ip', `address add ${HOST}/24 dev eth0`)
  command('ip', `address add ${P}/32 dev lo`)
  command('ip', 'link set eth0 up')
  const there = `--net=/proc/${client.pid}/ns/net ip`
  command('nsenter', `${there} address add ${CLIENT}/24 dev peer0`)
  command('nsenter', `${there} link set peer0 up`)
  command('nsenter', `${there} route add ${P}/32 via ${HOST}`)
  const [listed] = JSON.parse(command('ip', '-j link show eth0')) as { ifindex: number }[]
  datapath = new WorkerDatapath({
    device: DEVICE,
    links: [{ name: 'eth0', ifindex: listed!.ifindex, mac: parseMac(HOST_MAC), address: parseIpv4(HOST) }],
    flowTableEntries: CAPACITY,
    announce: { scheduleMs: [0], everyMs: 5_000 },
    hashKey: new Uint8Array(16).fill(7),
  })
  await datapath.open()
  datapath.publish({
    version: 1,
    self: 0,
    members: [member('a', HOST, { mode: 'self', macs: [] }), member('b', '10.77.9.2')],
    addresses: [{ address: parseIpv4(P), role: 'other', flowMisses: { do: 'local' } }],
    services: [{ protocol: 6, port: 80, table: 0 }],
    tables: [tableOf({ localLimit: Infinity, ring: new Uint16Array(0) })],
    leaseUntilMs: boottimeMs() + 3_600_000,
  })
  await untilPasses(() => expect(datapath.state().snapshotVersion).toBe(1))
  const filters = wantedFilters({ mac: HOST_MAC }, [HOST], [P]).map((filter) => addLine('eth0', filter, DEVICE))
  command('tc', '-batch -', `${['qdisc add dev eth0 clsact', ...filters].join('\n')}\n`)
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
    publishedPort: 80,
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
