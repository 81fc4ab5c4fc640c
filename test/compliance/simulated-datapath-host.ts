/** Node a of core-harness.ts with the simulated datapath, on a kernel that only records frames. */
import type { HostPlan } from '../../datapath/host/plan.ts'
import type { Snapshot } from '../../datapath/snapshot.ts'
import type { WorkerDatapath } from '../../datapath/tun/worker-datapath.ts'
import { P1 } from '../../lab/harness/core-harness.ts'
import { OWN_MAC } from '../../lab/harness/kernel-harness.ts'
import { SimulatedFilters } from '../../lab/world/datapath/filters.ts'
import { simulatedForwarding } from '../../lab/world/datapath/forwarding.ts'
import type { Nic, Process } from '../../lab/world/machine/kernel.ts'
import { framed } from '../../lab/world/network/frames.ts'
import { Scheduler, SimulatedProcess } from '../../lab/world/time/scheduler.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { configWith } from '../node/state/services/fixtures.ts'
import { createLogger } from '../../node/base/log.ts'
import { formatMac } from '../../system/ip/bytes.ts'

const LINK = { name: 'eth0', ifindex: 2, mac: OWN_MAC, address: parseIpv4('10.1.0.1') }
const interfaces = [{ ...LINK, mac: formatMac(OWN_MAC), address: '10.1.0.1' }]
const LEASE_MS = 1_000
const SERVICE = '{ protocol: tcp, port: 80 }'
const log = createLogger(configWith(SERVICE).log)
export const PLAN: HostPlan = { device: 'dpr0', interfaces, vips: [P1], clamps: [] }

export class RecordingHost {
  readonly sent: Uint8Array[] = []
  readonly received: { mayReset: boolean }[] = []
  readonly nic: Nic = { ...LINK, transmit: (frame) => void this.sent.push(frame) }
  readonly filters: SimulatedFilters
  readonly #scheduler = new Scheduler()

  constructor(now?: () => number) {
    this.filters = new SimulatedFilters({
      nics: [this.nic],
      now: now ?? (() => 20_000 + this.#scheduler.now()),
      gatewaysOf: () => [],
      receive: () => void this.received.push({ mayReset: !this.filters.suppressesReset() }),
      output: (packet) => this.filters.egress(this.nic, framed(packet)),
      capture: () => () => undefined,
      after: (ms, task) => this.#scheduler.after(ms, task),
    })
  }

  run(script: Promise<void>): Promise<void> {
    return this.#scheduler.run(script, 600_000)
  }

  pass(ms: number): Promise<void> {
    return this.run(this.#scheduler.sleep(ms))
  }

  load(engine: string, process: Process) {
    const config = configWith(SERVICE, `datapath: { engine: ${engine}, flowTableEntries: 1024 }`)
    const request = { config, interfaces: [LINK.ifindex], awaitsMembersMs: 10_000, log }
    const choice = simulatedForwarding(this.filters, process).choose(request)
    const announce = { scheduleMs: [0], everyMs: 5_000 }
    const settings = {
      device: PLAN.device,
      links: [LINK],
      hashKey: new Uint8Array(16),
      announce,
    }
    return { choice, datapath: choice.createDatapath(settings) as WorkerDatapath }
  }

  /** Does what a daemon does to bring up its datapath. */
  async start(engine: string, first: Snapshot, plan = PLAN) {
    const process = new SimulatedProcess(this.#scheduler)
    const { choice, datapath } = this.load(engine, process)
    const setup = choice.createSetup()
    const publish = (snapshot: Snapshot): Promise<void> => {
      datapath.publish({ ...snapshot, leaseUntilMs: this.filters.kernel.now() + LEASE_MS })
      return this.pass(10)
    }
    await this.run(setup.repair({ starting: true }).then(() => datapath.open()))
    await publish(first)
    await this.run(setup.steer(plan))
    return { process, choice, datapath, setup, publish }
  }
}
