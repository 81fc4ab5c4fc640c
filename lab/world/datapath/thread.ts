/**
 * A simulated packet thread with its TAP queue and sockets. It runs the real `PacketWorker`, one turn per event of the
 * daemon's process. Messages are passed by reference.
 */
import { EventEmitter } from 'node:events'
import type { LeadIo } from '../../../datapath/tun/lead.ts'
import { CLOSED, PacketWorker, type WorkerIo } from '../../../datapath/tun/packet-worker.ts'
import { QUEUE_FRAMES } from '../../../datapath/tun/tap.ts'
import type { FromWorker, ToWorker, WorkerSetup, WorkerThread } from '../../../datapath/tun/worker-link.ts'
import type { ArpMessage } from '../../../datapath/packet/arp.ts'
import type { Kernel, Nic, Process } from '../machine/kernel.ts'
import { Headers } from './headers.ts'
import { SimulatedCalls, SOCKETS } from './packet-calls.ts'

/** Time that a thread takes to load its code, and to wake up. */
const START_MS = 80
const WAKE_MS = 0.05
/** Capacity of a socket's default receive buffer, in small frames. */
const SOCKET_FRAMES_MAX = 256

interface ArpSocket {
  nic: Nic
  queue: Uint8Array[]
  addresses?: ReadonlySet<number>
}

export interface ThreadOptions extends Pick<WorkerIo, 'live' | 'bypass' | 'openChannel'> {
  kernel: Kernel
  process: Process
  responder: LeadIo['responder']
  /** Gets the frames that the worker writes to the TAP. */
  deliver: (frame: Uint8Array) => void
}

export class SimulatedThread implements WorkerThread {
  readonly events = new EventEmitter()
  readonly #kernel: Kernel
  readonly #process: Process
  readonly #calls: SimulatedCalls
  readonly #messages: ToWorker[] = []
  readonly #probeReplies: Uint8Array[] = []
  readonly #arpSockets = new Set<ArpSocket>()
  /** The receive queues of the lead's sockets, by descriptor. */
  readonly #sockets: Uint8Array[][] = []
  #polled: (readonly unknown[])[] = []
  #worker: PacketWorker | undefined
  #cancelTurn: () => void
  #isWaking = false
  #dropped = 0

  constructor(setup: WorkerSetup, { kernel, process, deliver, responder, ...maps }: ThreadOptions) {
    this.#kernel = kernel
    this.#process = process
    this.#calls = new SimulatedCalls(kernel, deliver)
    const reply = (message: FromWorker): void => void process.post(() => this.events.emit('message', message), WAKE_MS)
    this.#cancelTurn = process.post(() => {
      this.#worker = new PacketWorker(setup, {
        ...maps,
        now: kernel.now,
        receive: () => this.#messages.shift(),
        reply,
        watch: (fds) => (this.#polled = [this.#calls.queue, this.#messages, ...fds.map((fd) => this.#sockets[fd]!)]),
        isReady: (index) => this.#polled[index]!.length > 0,
        calls: this.#calls,
        sockets: SOCKETS,
        dropped: () => this.#dropped,
        lead: { ...this.#openLead(), responder },
      })
      reply({ type: 'ready' })
      this.#turn()
    }, START_MS)
  }

  post(message: ToWorker): void {
    this.#messages.push(message)
    this.#wake()
  }

  terminate(): void {
    this.#cancelTurn()
    this.#worker?.close()
    this.#worker = undefined
    this.#process.post(() => this.events.emit('exit', 0), 2 * WAKE_MS)
  }

  /** Queues a frame on the TAP. */
  steer(frame: Uint8Array): void {
    if (this.#calls.queue.length < QUEUE_FRAMES) this.#calls.queue.push(frame)
    else this.#dropped++
    this.#wake()
  }

  receiveProbeReply(frame: Uint8Array): void {
    this.#enqueue(this.#probeReplies, frame)
  }

  receiveArp(from: Nic, frame: Uint8Array, { sender, target }: ArpMessage): void {
    for (const { nic, queue, addresses } of this.#arpSockets) {
      const passes = addresses === undefined || addresses.has(sender) || addresses.has(target)
      if (nic === from && passes) this.#enqueue(queue, frame.slice())
    }
  }

  #enqueue(queue: Uint8Array[], frame: Uint8Array): void {
    if (queue.length < SOCKET_FRAMES_MAX) queue.push(frame)
    this.#wake()
  }

  #wake(): void {
    if (this.#isWaking || this.#worker === undefined) return
    this.#cancelTurn()
    this.#sleep(0)
  }

  #sleep(ms: number): void {
    this.#isWaking = ms === 0
    this.#cancelTurn = this.#process.post(this.#turn, ms + WAKE_MS)
  }

  readonly #turn = (): void => {
    this.#isWaking = true
    const sleepMs = this.#worker!.turn(this.#kernel.now())
    if (sleepMs === CLOSED) this.terminate()
    else this.#sleep(this.#polled.some(({ length }) => length > 0) ? 0 : sleepMs)
  }

  #openLead(): LeadIo {
    const descriptorOf = (queue: Uint8Array[]): number => this.#sockets.push(queue) - 1
    return {
      nonce: Math.floor(Math.random() * 2 ** 32),
      // All simulated links have the same MTU, so no router reports an oversized packet.
      icmp: { fd: descriptorOf([]), receive: () => [] },
      probeReplies: {
        fd: descriptorOf(this.#probeReplies),
        receive: (onPacket) => {
          for (const frame of this.#probeReplies.splice(0)) onPacket(frame, new Headers(frame))
        },
      },
      arp: {
        gatewaysOf: (name) => this.#kernel.gatewaysOf(name),
        open: (ifindex) => {
          const socket: ArpSocket = { nic: this.#kernel.nics.find((nic) => nic.ifindex === ifindex)!, queue: [] }
          this.#arpSockets.add(socket)
          return {
            fd: descriptorOf(socket.queue),
            filterByAddress: (addresses) => (socket.addresses = new Set(addresses)),
            receive: () => socket.queue.shift(),
            send(frame) {
              socket.nic.transmit(frame.slice())
              return true
            },
            close: () => this.#arpSockets.delete(socket),
          }
        },
      },
    }
  }
}
