/** The real `WorkerDatapath` on a simulated TAP device and packet thread. */
import { KernelResponder } from '../../../datapath/kernel/state/kernel-responder.ts'
import { LivePlacement } from '../../../datapath/requests/live-placement.ts'
import type { Snapshot } from '../../../datapath/snapshot.ts'
import { type DatapathIo, WorkerDatapath } from '../../../datapath/tun/worker-datapath.ts'
import type { DatapathSettings } from '../../../node/host/forwarding.ts'
import { withBefore } from '../../../node/routing/snapshot-builder.ts'
import { formatMac } from '../../../system/ip/bytes.ts'
import type { Process } from '../machine/kernel.ts'
import type { Device, SimulatedFilters } from './filters.ts'
import type { Loaded } from './host-setup.ts'
import { TAP_FD } from './packet-calls.ts'
import { SimulatedThread } from './thread.ts'

interface Surroundings {
  filters: SimulatedFilters
  process: Process
  loaded: Loaded
  awaitsMembersMs: number
}

export class SimulatedDatapath extends WorkerDatapath {
  override readonly kind: WorkerDatapath['kind']
  readonly #surroundings: Surroundings
  /** The previous daemon's snapshot. The eBPF programs keep its peers and addresses until gossip has found them again. */
  #inherited: Snapshot | undefined
  #isPublished = false

  constructor(settings: DatapathSettings & { flowTableEntries: number }, surroundings: Surroundings) {
    super(settings, simulatedIo(surroundings))
    const { programs } = surroundings.loaded
    this.kind = programs === undefined ? 'tun' : 'bpf'
    this.#surroundings = surroundings
    this.#inherited = programs?.snapshot
  }

  override publish(snapshot: Snapshot): void {
    const inherited = this.#inherited
    if (inherited === undefined) return super.publish(snapshot)
    const { process, awaitsMembersMs } = this.#surroundings
    if (!this.#isPublished) process.post(() => (this.#inherited = undefined), awaitsMembersMs)
    this.#isPublished = true
    const members = withBefore(snapshot, inherited).members.map((one, index) =>
      snapshot.stopped?.some((stopped) => stopped.index === index) ? snapshot.members[index] : one,
    )
    const kept = inherited.addresses.filter(
      ({ address, own, isFloatingIp }) =>
        !own && !isFloatingIp && snapshot.addresses.every((one) => one.address !== address),
    )
    const addresses = [...snapshot.addresses, ...kept.map((one) => ({ ...one, role: 'other' as const }))]
    super.publish({ ...snapshot, members, addresses })
  }
}

function simulatedIo({ filters, process, loaded: { programs, bypass, meter } }: Surroundings): DatapathIo {
  const { kernel } = filters
  const mac = Uint8Array.from({ length: 6 }, (_, i) => (i === 0 ? 0x06 : Math.random() * 256))
  const device: Device = { mac: formatMac(mac), thread: undefined }
  const closeQueue = (): void => {
    device.thread = undefined
    if (filters.device === device) filters.device = undefined
  }
  process.onExit(closeQueue)
  return {
    openTap() {
      filters.device = device
      return { fds: [TAP_FD], mac }
    },
    closeQueue,
    startThread: (setup) =>
      (device.thread = new SimulatedThread(setup, {
        kernel,
        process,
        bypass,
        responder: programs && new KernelResponder(programs.responder.memory),
        live: new LivePlacement(meter.words, kernel.now),
        openChannel: programs?.openChannel.bind(programs),
        // The stack's reply may run the programs, which must not use the worker's core in the middle of its turn.
        deliver: (frame) => (programs ? void kernel.after(0, () => filters.deliver(frame)) : filters.deliver(frame)),
      })),
  }
}
