/**
 * The boundary between a simulated machine's network stack and the filters that DPR installs in it. Frames are Ethernet
 * frames with valid checksums. The receiver of a frame owns it, and may change it.
 */

export interface Nic {
  readonly name: string
  readonly ifindex: number
  readonly mac: Uint8Array
  /** The primary IPv4 address. */
  readonly address: number
  /** Puts a frame on the wire, without passing the egress filter. */
  transmit(frame: Uint8Array): void
}

/** A machine's kernel, from one boot until the next power loss. */
export interface Kernel {
  readonly nics: readonly Nic[]
  /** CLOCK_BOOTTIME, in ms. */
  readonly now: () => number
  /** Returns the gateways of an interface. */
  gatewaysOf(name: string): number[]
  /** Passes a frame to ARP, ICMP, TCP or UDP, whatever its destination MAC. Tunnel packets are dropped. */
  receive(nic: Nic, frame: Uint8Array): void
  /** Routes an IP packet as a raw socket does. It resolves the next hop's MAC, and passes the egress filter. */
  output(packet: Uint8Array): void
  /** Calls `listener` with each incoming frame before the ingress filter. It must not change the frame. */
  capture(listener: (nic: Nic, frame: Uint8Array) => void): () => void
  /** Runs a task later, outside any process. A power loss cancels it. @returns a function that cancels it too */
  after(ms: number, task: () => void): () => void
}

/** What DPR has changed in a kernel. It outlives the daemon. */
export interface KernelFilters {
  /** Gets each incoming frame, and calls `Kernel.receive` to pass it. */
  ingress(nic: Nic, frame: Uint8Array): void
  /** Gets each outgoing IP frame, and calls `Nic.transmit` to pass it. */
  egress(nic: Nic, frame: Uint8Array): void
  /** The addresses that DPR has added to `lo`. */
  readonly loopback: ReadonlySet<number>
  /** The VIPs for which the kernel answers ARP in the place of a daemon. */
  answered(): readonly number[]
  /** The anycast VIPs that the machine's routing daemon finds and announces. */
  routes(): readonly number[]
  /** Whether the RST is dropped with which the stack answers a packet to this address that matches no socket. */
  suppressesReset(address: number, isSyn: boolean): boolean
  /** The MAC of the TAP device, while it exists. */
  readonly deviceMac: string | undefined
}

/** A simulated process. Its timers stop while it is stalled, and never fire after it has exited. */
export interface Process {
  readonly state: 'running' | 'stalled' | 'exited'
  /** Runs a task in the process as an event of its own: after `ms`, or when a stall ends, or never after an exit. */
  post(task: () => void, ms?: number): () => void
  /** Calls `listener` when the process exits for any reason, at which time the kernel closes its descriptors. */
  onExit(listener: () => void): void
}
