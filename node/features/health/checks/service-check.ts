/**
 * Runs a service's health check with the same destination address and Host header as real client connections, and
 * interprets the result for the service.
 */
import { isAliasAddress } from '../../../../system/ip/alias-address.ts'
import type { CheckResult } from '../../../host/checks/check-basics.ts'
import { checkedPort, reachesServicePort } from './checked-port.ts'
import type { RunServiceCheck } from './health-checks.ts'
import { hostHeader } from '../../../host/checks/http-get.ts'
import type { RunCheck } from '../../../host/checks/run-check.ts'
import type { ServerProbes } from '../../../host/probes.ts'
import { serviceName, type OwnService } from '../../../state/services/service.ts'
import { schemeOf } from '../../../host/checks/web-check.ts'

export interface ServiceCheckOptions {
  network: RunCheck
  program: { run: RunServiceCheck }
  /** Returns the address that clients connect to: the node IP for an alias address. */
  shown: (address: string) => string
  /** Returns the local addresses on which the server may receive connections to an address, in order of preference. */
  destinationsOf: (service: OwnService, address: string) => [string] | [string, string]
  hasUdpReplies?: ServerProbes['hasUdpReplies']
}

export function serviceCheckRunner(options: ServiceCheckOptions): RunServiceCheck {
  const { network, program, shown, destinationsOf, hasUdpReplies } = options
  return async (spec, address, service, signal) => {
    const [preferred, fallback] = destinationsOf(service, address)
    if (spec.type === 'program') return program.run(spec, preferred, service, signal)
    const target = checkedPort(spec, service)
    const { port } = target
    const { host = hostHeader(shown(address), port, schemeOf(spec, port)) } = spec
    const isAtVip = preferred === address && !isAliasAddress(address) && reachesServicePort(spec, service)
    const checksSource = isAtVip && target.protocol === 'udp' && hasUdpReplies?.() === false
    let result = await network({ ...spec, host, ...(checksSource && { checksSource }) }, preferred, port, signal)
    if (result.outcome === 'refused' && fallback !== undefined && !signal.aborted) {
      result = await network({ ...spec, host }, fallback, port, signal)
    }
    return reachesServicePort(spec, service) ? result : fromOtherPort(result, serviceName(target))
  }
}

/** Names the check port in the result. A refusal there is only a failure, because the service port may be open. */
function fromOtherPort(result: CheckResult, port: string): CheckResult {
  if (result.outcome === 'passed') return { ...result, answer: `${port}: ${result.answer ?? 'passed'}` }
  const why = `${port}: ${result.why}`
  return result.outcome === 'refused' ? { outcome: 'failed', why, isClosed: true } : { ...result, why }
}
