/**
 * Datapath watchdogs: check that the packet loop is running and that the TUN device is unchanged. If either check
 * fails, the daemon exits and the node fails open. The next daemon starts a new packet loop and re-creates the device.
 */
import { HostError } from '../../../system/errors.ts'
import type { KernelLink } from '../../../system/linux/links.ts'

/** Time without a heartbeat after which the datapath counts as hung. Its longest regular sleep is 250 ms. */
const HUNG_MS = 2_000
/**
 * Nominal interval between watchdog checks. If a check runs later, the watchdog's own thread was delayed, so the extra
 * time is not added to the time without a heartbeat.
 */
const CHECK_MS_MAX = 1_000
/** Tolerance for timers that fire early. */
const EARLY_MS = 10

/**
 * Measures the time since the datapath's last heartbeat, counting only time during which this thread was running. After
 * SIGSTOP or a system suspend, both threads resume together, and the old heartbeat must not be mistaken for a hang.
 *
 *   silent time = Σ over checks of min(time since the previous check, CHECK_MS_MAX); reset by each new heartbeat
 */
export class DatapathWatch {
  #heartbeatMs = -Infinity
  #checkedMs = -Infinity
  #stalledMs = 0

  /**
   * Checks the datapath's heartbeat. Call it every `CHECK_MS_MAX`.
   * @param heartbeatMs time of the packet loop's last iteration
   * @returns how long the datapath has been hung, in ms; undefined if it is not hung
   */
  check(heartbeatMs: number, nowMs: number): number | undefined {
    if (heartbeatMs === this.#heartbeatMs) this.#stalledMs += Math.min(nowMs - this.#checkedMs, CHECK_MS_MAX)
    else this.#stalledMs = 0
    this.#heartbeatMs = heartbeatMs
    this.#checkedMs = nowMs
    return this.#stalledMs >= HUNG_MS - EARLY_MS ? nowMs - heartbeatMs : undefined
  }
}

export interface WatchedDevice {
  name: string
  /** MAC address of the device at creation; undefined while the datapath is closed. */
  mac: () => string | undefined
  /** IP address that the device must have. */
  address: string
}

/**
 * Detects outside changes to the TUN device, for example by a network manager. If the device is deleted or down, or its
 * MAC or IP address changes, all packets through it are lost without any other symptom.
 */
export class DeviceWatch {
  readonly #device: WatchedDevice
  readonly #failed: (error: HostError) => void

  /** @param failed called when the device has changed */
  constructor(device: WatchedDevice, failed: (error: HostError) => void) {
    this.#device = device
    this.#failed = failed
  }

  /**
   * Compares the device with its expected state.
   * @param interfaces the host's current interfaces, which are returned unchanged
   */
  check(interfaces: KernelLink[]): KernelLink[] {
    const { name, mac, address } = this.#device
    const made = mac()
    const now = interfaces.find((one) => one.name === name)
    if (made === undefined) return interfaces
    if (now === undefined) this.#fail('was deleted')
    else if (!now.up) this.#fail('is down')
    else if (now.mac !== made) this.#fail(`changed its MAC address from ${made} to ${now.mac}`)
    else if (!now.addresses.some((one) => one.address === address)) this.#fail(`has lost its address ${address}`)
    return interfaces
  }

  #fail(what: string): void {
    const remedy = 'Configure network managers to ignore this device, then restart the daemon.'
    this.#failed(new HostError('E_ENGINE', `TUN device ${this.#device.name} ${what}`, remedy))
  }
}
