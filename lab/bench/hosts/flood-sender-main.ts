/** Sends a flood through eth0, at no more than the requested frame rate. Started by flood.ts. */
import { setPriority } from 'node:os'
import * as libc from '../../../system/linux/libc.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { serve } from '../child.ts'
import { BATCH_FRAMES, type FloodKind, floodTemplate, FRAME_BYTES_MIN, FrameSender, writeSender } from '../frames.ts'

const SLOT_BYTES = 64
/** The sender gets priority, because the victim would not slow down a real attacker's machine. */
const PRIORITY = -15

interface FloodOrder {
  kind: FloodKind
  address: string
  gatewayMac: string
  framesPerSecond: number
  seconds: number
  firstSender: number
}

function send({ kind, address, gatewayMac, framesPerSecond, seconds, firstSender }: FloodOrder) {
  const sender = new FrameSender('eth0')
  const memory = new libc.NativeMemory(BATCH_FRAMES * SLOT_BYTES)
  const target = { kind, address, port: kind === 'udp' ? 53 : 80, from: sender.mac, to: parseMac(gatewayMac) }
  for (let i = 0; i < BATCH_FRAMES; i++) memory.bytes.set(floodTemplate(target, i % 2 === 0), i * SLOT_BYTES)
  const framesPerSender = kind === 'pairs' ? 2 : 1
  const fill = (offered: number): void => {
    for (let i = 0; i < BATCH_FRAMES; i++) {
      writeSender(memory.bytes, i * SLOT_BYTES, kind, firstSender + Math.floor((offered + i) / framesPerSender))
      sender.batch.add(memory.address + i * SLOT_BYTES, FRAME_BYTES_MIN)
    }
  }
  return sender.repeat(seconds * 1_000, fill, framesPerSecond)
}

export type FloodSender = { send: typeof send }
setPriority(PRIORITY)
serve({ send })
