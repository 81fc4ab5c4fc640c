/**
 * Runs one health check from this host against a service address on its own `lo`. This reaches the same server as
 * clients do, without the network in between. If the connection is refused, the check is repeated as if it came from
 * outside, because DNAT rules for incoming packets may send clients to a container. The returned promise always
 * resolves.
 */
import { isIP, isIPv6 } from 'node:net'
import type { HairpinAddresses, HairpinDevice } from '../../../datapath/tun/hairpin-device.ts'
import { isAddressMissing } from '../../../system/linux/local-address.ts'
import { httpGet, hostHeader, nameIn, WITHOUT_STATUS } from './http-get.ts'
import { ADDRESS_MISSING, timedOut, verdictOn, type CheckSpec, type CheckResult } from './check-basics.ts'
import { DnsCheck } from './dns-check.ts'
import { halfOpenCheck } from './half-open-check.ts'
import { tcpExchangeCheck } from './tcp-exchange-check.ts'
import { udpCheck } from './udp-check.ts'
import { schemeOf, type WebCheck } from './web-check.ts'

/**
 * Runs a check of any type except `program`.
 * @param signal aborts the check; the result is then meaningless
 */
export type RunCheck = (spec: CheckSpec, address: string, port: number, signal: AbortSignal) => Promise<CheckResult>

export function checkRunner(outside: Pick<HairpinDevice, 'use'>, web: WebCheck): RunCheck {
  const dns = new DnsCheck()
  const check = async (
    spec: CheckSpec,
    hairpin: HairpinAddresses,
    port: number,
    signal: AbortSignal,
  ): Promise<CheckResult> => {
    try {
      if (spec.type === 'web') return await web.run(spec, hairpin, port, signal)
      if (spec.type === 'dns') return await dns.run(spec, hairpin, port, signal)
      if (spec.type === 'tcp' && (spec.sendHex ?? spec.expectHex) !== undefined)
        return await tcpExchangeCheck(spec, hairpin, port, signal)
      if (spec.type === 'tcp') return await halfOpenCheck(spec, hairpin, port, signal)
      if (spec.type === 'udp') return await udpCheck(spec, hairpin, port, signal)
      return await checkHttp(spec, schemeOf(spec, port), hairpin, port, signal)
    } catch (error) {
      return verdictOn(error)
    }
  }
  return async (spec, address, port, signal) => {
    if (isAddressMissing(address)) return ADDRESS_MISSING
    // Use the target as the source address too. If the address disappears, the check then fails instead of reaching
    // another host's server.
    const result = await check(spec, { address, localAddress: address }, port, signal)
    // Checks from outside support only IPv4.
    if (result.outcome !== 'refused' || isIPv6(address)) return result
    const { host = hostHeader(address, port, schemeOf(spec, port)) } = spec
    const seen = await outside.use(address, (hairpin) => check({ ...spec, host }, hairpin, port, signal))
    if (seen?.outcome === 'passed') return seen
    // If the check from outside timed out, keep the first result, because the host firewall may drop packets from the
    // probe's TUN device.
    return seen?.outcome === 'failed' && seen.why !== timedOut(spec).why ? seen : result
  }
}

async function checkHttp(
  spec: CheckSpec,
  scheme: 'http' | 'https',
  endpoints: HairpinAddresses,
  port: number,
  signal: AbortSignal,
): Promise<CheckResult> {
  const { path, host = hostHeader(endpoints.address, port, scheme), timeoutMs, insecure, authority } = spec
  const tls = scheme === 'https' ? { authority, isNamed: isIP(nameIn(host)) === 0, verifies: !insecure } : undefined
  const { head, error, presented } = await httpGet({ endpoints, port, host, path, timeoutMs, tls, signal })
  const seen = presented && { certificate: presented.certificate }
  if (typeof head === 'object') return { ...verdictOnStatus(spec, head.status), ...seen }
  if (head === 'timeout') return { ...timedOut(spec), ...seen }
  return { ...verdictOn(error ?? WITHOUT_STATUS[head]), ...seen }
}

function verdictOnStatus(spec: CheckSpec, status: number): CheckResult {
  const isRight = spec.statuses === undefined ? status >= 200 && status < 400 : spec.statuses.includes(status)
  return isRight ? { outcome: 'passed', answer: `status ${status}` } : { outcome: 'failed', why: `status ${status}` }
}
