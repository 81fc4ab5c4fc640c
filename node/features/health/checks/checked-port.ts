/** Finds the port that a health check tests, which may differ from the service port. */
import type { CheckSpec } from '../../../host/checks/check-basics.ts'
import type { OwnService } from '../../../state/services/service.ts'

/** A check as it is configured. The types `none` and `missing` never run. */
type ConfiguredCheck = Pick<CheckSpec, 'port'> & { readonly type: CheckSpec['type'] | 'none' | 'missing' }

/** Returns the protocol and port that a check tests. Types `program` and `dns` have the service's protocol. */
export function checkedPort({ type, port }: ConfiguredCheck, service: OwnService): OwnService {
  const protocol = type === 'program' || type === 'dns' ? service.protocol : type === 'udp' ? 'udp' : 'tcp'
  return { protocol, port: port ?? service.port }
}

export function protocolOf({ type, dns }: CheckSpec): 'tcp' | 'udp' {
  return dns?.protocol ?? (type === 'udp' ? 'udp' : 'tcp')
}

/** Whether a check connects to the service port itself. Only such a check shows whether the server is listening. */
export function reachesServicePort(spec: ConfiguredCheck, service: OwnService): boolean {
  const { protocol, port } = checkedPort(spec, service)
  return spec.type !== 'program' && protocol === service.protocol && port === service.port
}
