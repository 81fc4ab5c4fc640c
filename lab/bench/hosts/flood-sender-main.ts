/**
 * Sends a flood through a packet socket at no more than the requested frame rate. Run `node flood-sender-main.ts
 * '{"kind":"syn", …}'` in the source namespace. Prints its send statistics as one JSON line.
 */
import { setPriority } from 'node:os'
import * as libc from '../../../datapath/linux/libc.ts'
import { parseIpv4, parseMac } from '../../../datapath/packet/bytes.ts'
import { type FloodKind, floodTemplate, FRAME_BYTES_MIN, frameSender, writeSender } from '../frames.ts'

export interface FloodOrder {
  kind: FloodKind
  address: string
  port: number
  ifindex: number
  from: string
  to: string
  framesPerSecond: number
  seconds: number
  firstSender: number
}

export interface FloodSent {
  sent: number
  refused: number
  tookMs: number
}

const SLOT_BYTES = 64
const BATCH_FRAMES = 64
const NAP_MS = 1
const PRIORITY = -15

function send(order: FloodOrder): FloodSent {
  const { fd, batch } = frameSender(order.ifindex, BATCH_FRAMES)
  const memory = new libc.NativeMemory(BATCH_FRAMES * SLOT_BYTES)
  const target = {
    kind: order.kind,
    address: parseIpv4(order.address),
    port: order.port,
    from: parseMac(order.from),
    to: parseMac(order.to),
  }
  for (let i = 0; i < BATCH_FRAMES; i++) {
    memory.bytes.set(floodTemplate(target, i % 2 === 0), i * SLOT_BYTES)
  }
  const perSender = order.kind === 'pairs' ? 2 : 1
  const sleeper = new Int32Array(new SharedArrayBuffer(4))
  const startedMs = performance.now()
  let offered = 0
  for (;;) {
    const tookMs = performance.now() - startedMs
    if (tookMs >= order.seconds * 1_000) break
    if (offered >= (tookMs / 1_000) * order.framesPerSecond) {
      Atomics.wait(sleeper, 0, 0, NAP_MS)
      continue
    }
    for (let i = 0; i < BATCH_FRAMES; i++) {
      writeSender(memory.bytes, i * SLOT_BYTES, order.kind, order.firstSender + Math.floor((offered + i) / perSender))
      batch.add(memory.address + i * SLOT_BYTES, FRAME_BYTES_MIN)
    }
    batch.flush(fd)
    offered += BATCH_FRAMES
  }
  const refused = batch.queueFull + batch.failed
  return { sent: offered - refused, refused, tookMs: performance.now() - startedMs }
}

// The sender gets priority: an attacker's machine is not slowed down by ours.
setPriority(PRIORITY)
process.stdout.write(`${JSON.stringify(send(JSON.parse(process.argv[2]!) as FloodOrder))}\n`)
