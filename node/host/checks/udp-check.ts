/** The `udp` health check: sends one datagram, and evaluates the first response. */
import { createSocket } from 'node:dgram'
import { isIPv6 } from 'node:net'
import type { HairpinAddresses } from '../../../datapath/tun/hairpin-device.ts'
import { timedOut, verdictOn, type CheckSpec, type CheckResult } from './check-basics.ts'
import { keepUdpLocal } from './local-socket.ts'
import { responseExcerpt } from './response-excerpt.ts'

/**
 * A check has the VIP as its source, so the kernel selects the VIP for the response too. With `checksSource`, the
 * request is repeated from the loopback address, to see the source that a client would get.
 */
export async function udpCheck(
  spec: CheckSpec,
  hairpin: HairpinAddresses,
  port: number,
  signal: AbortSignal,
  judge = verdictOnResponse,
): Promise<CheckResult> {
  const { address, localAddress } = hairpin
  const result = await exchange(spec, hairpin, port, signal, (response) => judge(response, spec))
  if (result.outcome !== 'passed' || !spec.checksSource || address !== localAddress) return result
  const loopback = { address, localAddress: isIPv6(address) ? '::1' : '127.0.0.1' }
  const bySource = (_response: Buffer, source: string) => (source === address ? result : WRONG_SOURCE)
  // The server may ignore the loopback address.
  return (await exchange(spec, loopback, port, signal, bySource, false)) === WRONG_SOURCE ? WRONG_SOURCE : result
}

/**
 * Each exchange has its own socket, so it gets no late response of an earlier one.
 * @param isConnected whether the kernel reports ICMP port unreachable, and drops datagrams from other sources
 */
async function exchange(
  spec: CheckSpec,
  { address, localAddress }: HairpinAddresses,
  port: number,
  signal: AbortSignal,
  judge: (response: Buffer, source: string) => CheckResult,
  isConnected = true,
): Promise<CheckResult> {
  const { promise, resolve } = Promise.withResolvers<CheckResult>()
  const onError = (error?: Error | null): void => {
    if (error) resolve(udpVerdictOn(error))
  }
  const onAbort = (): void => resolve({ outcome: 'unknown', why: 'aborted' })
  const socket = keepUdpLocal(createSocket(isIPv6(address) ? 'udp6' : 'udp4'))
  socket.on('error', onError)
  const request = Buffer.from(spec.sendHex ?? '', 'hex')
  socket.on('message', (response, source) => resolve(judge(response, source.address)))
  socket.on('connect', () => socket.send(request, onError))
  socket.bind({ address: localAddress }, () => {
    // If the kernel assigns the closed port under test as the source port, the socket would receive its own request.
    if (address === localAddress && socket.address().port === port) resolve(PORT_UNREACHABLE)
    else if (isConnected) socket.connect(port, address)
    else socket.send(request, port, address, onError)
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
const WRONG_SOURCE: CheckResult = {
  outcome: 'failed',
  why: 'the server does not reply from the VIP, and the nftables rules that correct this are missing; bind it to each VIP',
}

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
