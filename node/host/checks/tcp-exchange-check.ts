/** The `tcp` health check with `send` or `expect`: sends a request, and reads until the expected bytes have arrived. */
import { connect } from 'node:net'
import type { HairpinAddresses } from '../../../datapath/tun/hairpin-device.ts'
import { timedOut, verdictOn, type CheckSpec, type CheckResult } from './check-basics.ts'
import { keepLocal } from './local-socket.ts'
import { verdictOnResponse } from './udp-check.ts'

/** Maximum number of bytes that are searched. */
const RESPONSE_BYTES_MAX = 65_536

export function tcpExchangeCheck(
  spec: CheckSpec,
  { address: host, localAddress }: HairpinAddresses,
  port: number,
  signal: AbortSignal,
  judge = verdictOnResponse,
): Promise<CheckResult> {
  return new Promise((resolve) => {
    const socket = keepLocal(connect({ host, port, localAddress, signal, allowHalfOpen: true }))
    let response = Buffer.alloc(0)
    /** Ends the check with the verdict on the response so far, or with `otherwise` if there is none. */
    const end = (otherwise: CheckResult): void => {
      clearTimeout(timer)
      socket.destroy()
      resolve(response.length > 0 ? judge(response, spec) : otherwise)
    }
    const timer = setTimeout(() => end(timedOut(spec)), spec.timeoutMs)
    const closed = () => end({ outcome: 'failed', why: 'connection closed without a response' })
    socket.once('connect', () => socket.write(Buffer.from(spec.sendHex ?? '', 'hex')))
    socket.on('data', (chunk: Buffer) => {
      response = Buffer.concat([response, chunk])
      if (judge(response, spec).outcome === 'passed' || response.length >= RESPONSE_BYTES_MAX) closed()
      // A server such as Redis finishes its response and then closes too, so a mismatch need not wait for the timeout.
      else if (!socket.writableEnded) socket.end()
    })
    socket.on('end', closed)
    socket.on('error', (error) => end(verdictOn(error)))
  })
}
