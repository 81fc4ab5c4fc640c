/**
 * Single-threaded packet generator. It opens one or more flows with SYNs, then sends their ACKs at the maximum rate. It
 * runs in a private network namespace that is removed when the process exits. Started by datapath-alone.ts.
 */
import { execFileSync } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'
import * as libc from '../../../system/linux/libc.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { SERVICE_PORT, setSysctl, VIP } from './datapath-alone.ts'
import { serve } from '../child.ts'
import {
  BATCH_FRAMES,
  Churn,
  CHURN_SLOT_BYTES,
  ethernetFrame,
  FRAME_BYTES_MIN,
  FrameSender,
  orderOfTurn,
} from '../frames.ts'
import { enterOwnNetworkNamespace } from '../../harness/own-namespace.ts'
import { tcpPacket } from '../../harness/packets.ts'

const SLOT_BYTES = 64
const FLOWS_MAX = 60_000
const CLIENTS_MAX = 256
const FIRST_CLIENT = parseIpv4('10.9.0.1')
const FIRST_PORT = 1_024
/** Pause after each batch of handshake frames, so that a full queue leaves no flow half-open. */
const HANDSHAKE_PAUSE_MS = 2

let sender: FrameSender
let churn: Churn
/** Adds the ACK of the next flow to the batch. */
let addAck: () => void

/** Prepares one frame per flow. @returns a function that adds the next one to the batch, round robin */
function framesOf(flags: 'S' | 'A', to: Uint8Array, flows: number, clients: number): () => void {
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
    memory.bytes.set(ethernetFrame(packet, sender.mac, to), flow * SLOT_BYTES)
  }
  let next = 0
  return () => {
    sender.batch.add(memory.address + next * SLOT_BYTES, FRAME_BYTES_MIN)
    next = next + 1 === flows ? 0 : next + 1
  }
}

const blaster = {
  /** Once this call returns, the pid identifies the private namespace. */
  pid: () => process.pid,

  /** Opens the flows through peer0, which the datapath's process has moved into this namespace. */
  async open(datapathMac: string, flows: number, clients: number): Promise<void> {
    if (flows > FLOWS_MAX || clients > CLIENTS_MAX) throw new RangeError(`too many: ${flows} flows, ${clients} clients`)
    setSysctl('ipv6/conf/peer0/disable_ipv6', '1')
    execFileSync('ip', ['link', 'set', 'peer0', 'up'])
    const to = parseMac(datapathMac)
    sender = new FrameSender('peer0')
    churn = new Churn(sender.mac, to, VIP, SERVICE_PORT)
    addAck = framesOf('A', to, flows, clients)
    for (const add of [framesOf('S', to, flows, clients), addAck]) {
      for (let flow = 0; flow < flows; await sleep(HANDSHAKE_PAUSE_MS)) {
        for (; flow < flows && !sender.batch.full; flow++) add()
        sender.batch.flush(sender.fd)
      }
    }
    if (sender.batch.queueFull + sender.batch.failed > 0) throw new Error('the socket rejected handshake frames')
  },

  blast: (forMs: number) =>
    sender.repeat(forMs, () => {
      while (!sender.batch.full) addAck()
    }),

  /** Like `blast`, but each ACK is followed by a frame of a short-lived client. */
  churn(forMs: number) {
    const { batch } = sender
    const memory = new libc.NativeMemory(BATCH_FRAMES * CHURN_SLOT_BYTES)
    const slots = Array.from({ length: BATCH_FRAMES }, (_, i) => memory.bytes.subarray(i * CHURN_SLOT_BYTES))
    let turn = 0
    return sender.repeat(forMs, () => {
      // A batch holds complete turns.
      for (; !batch.full; turn++) {
        for (const kind of orderOfTurn(turn)) {
          addAck()
          batch.add(memory.address + batch.count * CHURN_SLOT_BYTES, churn.write(kind, turn, slots[batch.count]!))
        }
      }
    })
  },
}

export type Blaster = typeof blaster
enterOwnNetworkNamespace()
serve(blaster)
