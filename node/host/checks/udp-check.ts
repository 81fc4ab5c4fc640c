/** The `udp` health check: sends one datagram, and evaluates the first response. */
import { createSocket } from 'node:dgram'
import { isIPv6 } from 'node:net'
import type { HairpinAddresses } from '../../../datapath/tun/hairpin-device.ts'
import { timedOut, verdictOn, type CheckSpec, type CheckResult } from './check-basics.ts'
import { keepUdpLocal } from './local-socket.ts'
import { responseExcerpt } from './response-excerpt.ts'

/**
 * Each run has its own connected socket. The kernel therefore reports ICMP port unreachable, drops datagrams from other
 * sources, and does not deliver a late response to the next run.
 */
export async function udpCheck(
  spec: CheckSpec,
  { address, localAddress }: HairpinAddresses,
  port: number,
  signal: AbortSignal,
  judge = verdictOnResponse,
): Promise<CheckResult> {
  const { promise, resolve } = Promise.withResolvers<CheckResult>()
  const onError = (error?: Error | null): void => {
    if (error) resolve(udpVerdictOn(error))
  }
  const onAbort = (): void => resolve({ outcome: 'unknown', why: 'aborted' })
  const socket = keepUdpLocal(createSocket(isIPv6(address) ? 'udp6' : 'udp4'))
  socket.on('error', onError)
  socket.on('message', (response) => resolve(judge(response, spec)))
  socket.on('connect', () => socket.send(Buffer.from(spec.sendHex ?? '', 'hex'), onError))
  socket.bind({ address: localAddress }, () => {
    // If the kernel assigns the closed port under test as the source port, the socket would receive its own request.
    if (address === localAddress && socket.address().port === port) resolve(PORT_UNREACHABLE)
    else socket.connect(port, address)
  })
  const timer = setTimeout(() => resolve(timedOut(spec)), spec.timeoutMs)
  signal.addEventListener('abort', onAbort)
  if (signal.aborted) onAbort()
  const result = await promise
  clearTimeout(timer)
  signal.removeEventListener('abort', onAbort)
  socket.close()
  return result
}

const PORT_UNREACHABLE: CheckResult = { outcome: 'refused', why: 'port unreachable' }

function udpVerdictOn(error: Error): CheckResult {
  const result = verdictOn(error)
  return result.outcome === 'refused' ? PORT_UNREACHABLE : result
}

export function verdictOnResponse(response: Buffer, { sendHex = '', expectHex = '' }: CheckSpec): CheckResult {
  if (response.includes(Buffer.from(expectHex, 'hex'))) {
    return { outcome: 'passed', answer: `${response.length}-byte response` }
  }
  const payloads = [sendHex, expectHex].flatMap((hex) => (hex === '' ? [] : [Buffer.from(hex, 'hex')]))
  return { outcome: 'failed', why: `unexpected response: ${responseExcerpt(response, payloads)}` }
}
