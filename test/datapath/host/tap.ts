/**
 * A minimal TAP that collects and injects frames, so that these tests do not depend on the datapath. Like the
 * datapath's device, it disappears when its process exits.
 */
import { constants, openSync, readSync, writeSync } from 'node:fs'
import koffi from 'koffi'

/** Value from <linux/if_tun.h>. */
const TUNSETIFF = 0x400454ca
const IFF_TAP = 0x0002
const IFF_NO_PI = 0x1000
const FRAME_BYTES_MAX = 65_600

export interface Tap {
  /** Every frame that has arrived since the last call, as hex. */
  take(): string[]
  /** Gives a frame to the host's own stack, as hex. */
  put(frame: string): void
}

export function openTap(name: string): Tap {
  const ioctl = koffi.load(null).func('int ioctl(int, unsigned long, void *)') as (
    descriptor: number,
    request: number,
    argument: Buffer,
  ) => number
  const descriptor = openSync('/dev/net/tun', constants.O_RDWR | constants.O_NONBLOCK)
  const request = Buffer.alloc(40)
  request.write(name, 'latin1')
  request.writeUInt16LE(IFF_TAP | IFF_NO_PI, 16)
  if (ioctl(descriptor, TUNSETIFF, request) !== 0) throw new Error(`TUNSETIFF ${name}: errno ${koffi.errno()}`)
  const buffer = Buffer.alloc(FRAME_BYTES_MAX)
  return {
    put: (frame) => void writeSync(descriptor, Buffer.from(frame, 'hex')),
    take() {
      const frames: string[] = []
      for (;;) {
        let length: number
        try {
          length = readSync(descriptor, buffer)
        } catch (error) {
          if (error instanceof Error && 'code' in error && error.code === 'EAGAIN') return frames
          throw error
        }
        frames.push(buffer.toString('hex', 0, length))
      }
    },
  }
}
