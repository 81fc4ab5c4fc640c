import { expect, it, onTestFinished } from 'vitest'
import { flowTableEntriesFor } from '../../../cli/table-size.ts'
import { Delivery } from '../../../datapath/delivery/delivery.ts'
import { translationEntriesFor } from '../../../datapath/delivery/table-size.ts'
import { Programs } from '../../../datapath/kernel/programs.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { SMALL_FLOW_TABLE } from '../../../node/base/constants.ts'
import { MemoryUse } from '../../../node/host/linux/memory-use.ts'

const mapsMib = (): number => new MemoryUse().read(undefined)!.mapsBytes / 2 ** 20

it('the eBPF maps of a host with 4 GiB take about 28 MiB', { tags: 'long' }, () => {
  enterOwnNetworkNamespace()
  const before = mapsMib()
  const flowTableEntries = flowTableEntriesFor(2 ** 32, 0)
  const delivery = new Delivery([], translationEntriesFor(flowTableEntries, true, 2 ** 32))
  onTestFinished(() => delivery.close())
  const [hasFewTables, log] = [flowTableEntries <= SMALL_FLOW_TABLE, { warn: () => undefined }]
  const programs = new Programs({ flowTableEntries, hasFewTables, deliveryMaps: delivery.maps, log })
  onTestFinished(() => programs.close())
  programs.open()
  // Older kernels report hash maps at their maximum size, which adds 3 MiB.
  expect(mapsMib() - before).toSatisfy((mib: number) => mib > 24 && mib < 32)
})
