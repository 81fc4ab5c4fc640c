import { execFileSync } from 'node:child_process'
import { pino } from 'pino'
import { beforeAll, expect, it } from 'vitest'
import { flowTableEntriesFor } from '../../../datapath/flows/table-size.ts'
import { Delivery } from '../../../datapath/delivery/delivery.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { parseConfig } from '../../../node/base/config/config.ts'
import { linuxForwarding } from '../../../node/host/linux/forwarding.ts'
import { MemoryUse } from '../../../node/host/linux/memory-use.ts'

const NODE = {
  name: 'h1',
  nodeAddress: '10.1.0.1',
  publishedRanges: [],
  publishNodeAddress: true,
  services: [{ protocol: 'tcp', port: 80 }],
}
const usedMib = (): number => new MemoryUse().read(undefined)!.mapsBytes / 2 ** 20

beforeAll(() => enterOwnNetworkNamespace())

function mapsMib(): number {
  const datapath = { engine: 'bpf', flowTableEntries: flowTableEntriesFor(2 ** 32, 0) }
  const config = parseConfig(JSON.stringify({ ...NODE, datapath }), 'h1')
  const before = usedMib()
  const choice = linuxForwarding.choose({ config, interfaces: [], awaitsMembersMs: 0, log: pino({ enabled: false }) })
  const after = usedMib()
  choice.close()
  return after - before
}

it('the eBPF maps of a host with 4 GiB take about 35 MiB', { tags: 'long' }, () => {
  // Older kernels report hash maps at their maximum size, which adds 3 MiB.
  expect(mapsMib()).toSatisfy((mib: number) => mib > 31 && mib < 39)
})

it('warns if a restart keeps a translation table of another size than the configured one', { tags: 'long' }, () => {
  execFileSync('tc', ['qdisc', 'add', 'dev', 'lo', 'clsact'])
  const loopback = { name: 'lo', ifindex: 1, mac: '00:00:00:00:00:00', address: NODE.nodeAddress }
  const previous = new Delivery([], 16_384)
  previous.attach({ device: 'dpr0', interfaces: [loopback], vips: [], clamps: [] })
  previous.close()

  function warnings(translationEntries: number | undefined): string[] {
    const lines: string[] = []
    const log = pino({ level: 'warn' }, { write: (line) => void lines.push(line) })
    const config = parseConfig(JSON.stringify({ ...NODE, datapath: { engine: 'tun', translationEntries } }), 'h1')
    linuxForwarding.choose({ config, interfaces: [loopback.ifindex], awaitsMembersMs: 0, log }).close()
    return lines
  }
  expect(warnings(65_536)).toEqual([expect.stringMatching(/16384 entries.*65536.*`dpr node stop`/u)])
  expect(warnings(16_000), 'a value that is rounded to the same size').toEqual([])
  expect(warnings(undefined)).toEqual([])
})
