/**
 * Single-threaded packet generator. It opens one or more flows with SYNs, then sends their ACKs at the maximum rate
 * through a packet socket with sendmmsg(2). It runs in a private network namespace that is removed when the process
 * exits.
 *
 * Spawned by datapath-alone.ts and controlled over IPC.
 */
import { execFileSync } from 'node:child_process'
import { existsSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import * as libc from '../../../datapath/linux/libc.ts'
import { formatIpv4, parseIpv4, parseMac } from '../../../datapath/packet/bytes.ts'
import type { SendBatch } from '../../../datapath/tun/send-batch.ts'
import { type BlastCount, type FromBlaster, VIP, SERVICE_PORT, type ToBlaster } from './datapath-alone.ts'
import { Churn, CHURN_SLOT_BYTES, ethernetFrame, FRAME_BYTES_MIN, frameSender, orderOfTurn } from '../frames.ts'
import { enterOwnNetworkNamespace } from '../../harness/own-namespace.ts'
import { tcpPacket } from '../../harness/packets.ts'

const SLOT_BYTES = 64
const BATCH_FRAMES = 64
const FLOWS_MAX = 60_000
const FIRST_CLIENT = parseIpv4('10.9.0.1')
const FIRST_PORT = 1_024
const PORTS_MAX = 65_536 - FIRST_PORT
const CLIENTS_MAX = 256
/** Pause after each batch of frames that open flows: none must be opened by half because a queue was full. */
const HALF_OPEN_PAUSE_MS = 2

class Blaster {
  readonly #fd: number
  readonly #batch: SendBatch
  readonly #flows: number
  readonly #syns: libc.NativeMemory
  readonly #acks: libc.NativeMemory
  readonly #churn: Churn
  readonly #churnMemory = new libc.NativeMemory(BATCH_FRAMES * CHURN_SLOT_BYTES)

  constructor(ifindex: number, from: Uint8Array, to: Uint8Array, flows: number, clients: number) {
    if (flows < 1 || flows > FLOWS_MAX) throw new RangeError(`flow count ${flows} is out of range (1 to ${FLOWS_MAX})`)
    if (clients < 1 || clients > CLIENTS_MAX)
      throw new RangeError(`client count ${clients} is out of range (1 to ${CLIENTS_MAX})`)
    if (flows > clients * PORTS_MAX) throw new RangeError(`not enough ports for ${flows} flows from ${clients} clients`)
    this.#flows = flows
    const sender = frameSender(ifindex, BATCH_FRAMES)
    this.#fd = sender.fd
    this.#batch = sender.batch
    this.#syns = framesOf('S', from, to, flows, clients)
    this.#acks = framesOf('A', from, to, flows, clients)
    this.#churn = new Churn(from, to, VIP, SERVICE_PORT)
  }

  /** Opens every flow: SYN, then ACK. */
  async open(): Promise<void> {
    for (const memory of [this.#syns, this.#acks]) {
      for (let flow = 0; flow < this.#flows;) {
        for (; flow < this.#flows && !this.#batch.full; flow++) this.#add(memory, flow)
        this.#batch.flush(this.#fd)
        await sleep(HALF_OPEN_PAUSE_MS)
      }
    }
    if (this.#batch.queueFull + this.#batch.failed > 0)
      throw new Error('cannot open the flows: the socket rejected frames')
  }

  /** Sends ACKs for that long, and blocks meanwhile. The flows take turns. */
  blast(forMs: number): BlastCount {
    let flow = 0
    return this.#repeat(forMs, (batch) => {
      while (!batch.full) {
        this.#add(this.#acks, flow)
        flow = flow + 1 === this.#flows ? 0 : flow + 1
      }
    })
  }

  /** Sends ACKs as `blast` does, with a frame of churn behind each. */
  churn(forMs: number): BlastCount {
    const slots = Array.from({ length: BATCH_FRAMES }, (_, i) =>
      this.#churnMemory.bytes.subarray(i * CHURN_SLOT_BYTES, (i + 1) * CHURN_SLOT_BYTES),
    )
    let flow = 0
    let turn = 0
    return this.#repeat(forMs, (batch) => {
      // A batch holds whole turns.
      while (!batch.full) {
        for (const kind of orderOfTurn(turn)) {
          this.#add(this.#acks, flow)
          flow = flow + 1 === this.#flows ? 0 : flow + 1
          const bytes = this.#churn.write(kind, turn, slots[batch.count]!)
          batch.add(this.#churnMemory.address + batch.count * CHURN_SLOT_BYTES, bytes)
        }
        turn++
      }
    })
  }

  #repeat(forMs: number, fill: (batch: SendBatch) => void): BlastCount {
    const batch = this.#batch
    const startedMs = performance.now()
    let offered = 0
    while (performance.now() - startedMs < forMs) {
      fill(batch)
      batch.flush(this.#fd)
      offered += BATCH_FRAMES
    }
    const tookMs = performance.now() - startedMs
    const refused = batch.queueFull + batch.failed
    batch.queueFull = 0
    batch.failed = 0
    return { sent: offered - refused, refused, tookMs }
  }

  #add(memory: libc.NativeMemory, flow: number): void {
    this.#batch.add(memory.address + flow * SLOT_BYTES, FRAME_BYTES_MIN)
  }
}

/** Frames of all flows, which take turns among the clients too. */
function framesOf(flags: string, from: Uint8Array, to: Uint8Array, flows: number, clients: number): libc.NativeMemory {
  const memory = new libc.NativeMemory(flows * SLOT_BYTES)
  for (let flow = 0; flow < flows; flow++) {
    const packet = tcpPacket({
      source: formatIpv4(FIRST_CLIENT + (flow % clients)),
      sourcePort: FIRST_PORT + Math.floor(flow / clients),
      destination: VIP,
      destinationPort: SERVICE_PORT,
      sequence: flags === 'S' ? 1_000 : 1_001,
      flags,
    })
    memory.bytes.set(ethernetFrame(packet, from, to), flow * SLOT_BYTES)
  }
  return memory
}

/** Makes a blaster on peer0, the other end of the engine's cable, which the engine's side has given us. */
function plugIn(mac: string, flows: number, clients: number): Blaster {
  const noIpv6 = '/proc/sys/net/ipv6/conf/peer0/disable_ipv6'
  if (existsSync(noIpv6)) writeFileSync(noIpv6, '1')
  execFileSync('ip', ['link', 'set', 'peer0', 'up'])
  const listing = execFileSync('ip', ['-j', 'link', 'show', 'peer0'], { encoding: 'utf8' })
  const [link] = JSON.parse(listing) as { ifindex: number; address: string }[]
  return new Blaster(link!.ifindex, parseMac(link!.address), parseMac(mac), flows, clients)
}

function reply(message: FromBlaster): void {
  process.send!(message)
}

enterOwnNetworkNamespace()
let blaster: Blaster | undefined
process.on('disconnect', () => process.exit())
process.on('message', (message: ToBlaster) => {
  if (message.type !== 'open') {
    const { type, forMs } = message
    reply({ type: 'blasted', count: type === 'blast' ? blaster!.blast(forMs) : blaster!.churn(forMs) })
    return
  }
  blaster = plugIn(message.mac, message.flows, message.clients)
  void blaster.open().then(() => reply({ type: 'opened' }))
})
reply({ type: 'born' })
