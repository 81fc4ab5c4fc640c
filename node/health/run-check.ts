/**
 * One check of one server, from this host to a published address, which is on its lo: what clients reach, without the
 * network between. Where nobody listens there, clients may still reach a container, by rules for packets that arrive:
 * then the check is done again as from outside. A shell: sockets in, a result out, never a rejection, and always an
 * end.
 */
import { isIPv6 } from 'node:net'
import type { OutsideView, KnockWay } from '../../datapath/tun/outside-view.ts'
import { boundedGet, hostHeader } from './bounded-get.ts'
import { connectCheck, timedOut, verdictOn, type CheckSpec } from './check-basics.ts'
import type { CheckResult } from './health-checks.ts'
import { schemeOf, type WebCheck } from './web-check.ts'

/** @param signal ends it early; the result does not matter then */
export type RunCheck = (spec: CheckSpec, address: string, port: number, signal: AbortSignal) => Promise<CheckResult>

/** Part of an answer that is read: a page is no check, and what is longer was an answer all the same. */
const ANSWER_BYTES_MAX = 65_536

export function checkRunner(outside: Pick<OutsideView, 'use'>, web: WebCheck): RunCheck {
  const check = async (spec: CheckSpec, way: KnockWay, port: number, signal: AbortSignal): Promise<CheckResult> => {
    try {
      if (spec.type === 'web') return await web.run(spec, way, port, signal)
      if (spec.type === 'tcp') return await connectCheck(spec, way, port, signal)
      return await checkHttp(spec, spec.type, way, port, signal)
    } catch (error) {
      return verdictOn(error)
    }
  }
  return async (spec, address, port, signal) => {
    // The check comes from the address itself: if that is not on this host, it fails, and nobody else's server is asked.
    const result = await check(spec, { address, localAddress: address }, port, signal)
    // Checks as from outside are for IPv4 alone.
    if (result.outcome !== 'refused' || isIPv6(address)) return result
    const { host = hostHeader(address, port, schemeOf(spec, port)) } = spec
    const seen = await outside.use(address, (way) => check({ ...spec, host }, way, port, signal))
    if (seen?.outcome === 'passed') return seen
    // Silence may be a firewall's answer to our device.
    return seen?.outcome === 'failed' && seen.why !== timedOut(spec).why ? seen : result
  }
}

async function checkHttp(
  spec: CheckSpec,
  scheme: 'http' | 'https',
  { address, localAddress }: KnockWay,
  port: number,
  signal: AbortSignal,
): Promise<CheckResult> {
  const { path, host, timeoutMs, insecure, authority } = spec
  const answer = await boundedGet({
    scheme,
    address,
    port,
    path,
    localAddress,
    host,
    insecure,
    authority,
    timeoutMs,
    bytesMax: ANSWER_BYTES_MAX,
    signal,
  })
  if (answer === undefined) return timedOut(spec)
  const { status } = answer
  const isRight = spec.statuses === undefined ? status >= 200 && status < 400 : spec.statuses.includes(status)
  return isRight ? { outcome: 'passed', answer: `status ${status}` } : { outcome: 'failed', why: `status ${status}` }
}
