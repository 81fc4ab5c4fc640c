import { pino } from 'pino'
import { expect, it } from 'vitest'
import { flowTableEntriesFor } from '../../../cli/table-size.ts'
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

function mapsMib(maglevTables?: number): number {
  const datapath = { engine: 'bpf', flowTableEntries: flowTableEntriesFor(2 ** 32, 0), maglevTables }
  const config = parseConfig(JSON.stringify({ ...NODE, datapath }), 'h1')
  const before = usedMib()
  const choice = linuxForwarding.choose({ config, interfaces: [], awaitsMembersMs: 0, log: pino({ enabled: false }) })
  const after = usedMib()
  choice.close()
  return after - before
}

it(
  'the eBPF maps of a host with 4 GiB take about 28 MiB, and 7 MiB more without maglevTables',
  { tags: 'long' },
  () => {
    enterOwnNetworkNamespace()
    const small = mapsMib(64)
    // Older kernels report hash maps at their maximum size, which adds 3 MiB.
    expect(small).toSatisfy((mib: number) => mib > 24 && mib < 32)
    expect(mapsMib() - small).toBeCloseTo(7, 0)
  },
)
