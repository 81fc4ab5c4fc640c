/** Computes the health of a member's services per VIP from its record. No I/O. */
import type { Member, MemberRecord, ServiceRecord } from './types.ts'

type Health = ServiceRecord['health']
type Service = Pick<ServiceRecord, 'protocol' | 'port'>
type ServingRecord = Pick<MemberRecord, 'services' | 'unserved'>

/**
 * Health of a member's service for IPv4 clients of the VIPs in `at`, or of all VIPs by default. Returns `refused` if
 * the member does not have the service configured.
 */
export function healthOf({ services, unserved }: ServingRecord, service: Service, at?: readonly string[]): Health {
  const partly = at === undefined ? undefined : unserved?.find(isSame(service))
  if (partly === undefined) return services.find(isSame(service))?.health ?? 'refused'
  return at!.some((address) => partly.addresses.includes(address)) ? 'refused' : partly.health
}

/** Like `healthOf`, for IPv6 clients. */
export function ipv6HealthOf(record: ServingRecord, service: Service, at?: readonly string[]): Health {
  const partly = at === undefined ? undefined : record.unserved?.find(isSame(service))
  if (partly === undefined) return record.services.find(isSame(service))?.ipv6 ?? healthOf(record, service)
  if (at!.some((address) => partly.addresses.includes(address))) return 'refused'
  return partly.ipv6 ?? partly.health
}

function isSame({ protocol, port }: Service) {
  return (other: Service): boolean => other.protocol === protocol && other.port === port
}

/**
 * Returns the VIPs on which a member must serve a service in order to receive its connections. These are the given
 * VIPs, minus those on which no member is known to serve the service. For example, mail and web may each listen on a
 * separate VIP. If no VIP would remain, all given VIPs are returned.
 */
export function servedAddresses(
  members: readonly Pick<Member, 'record' | 'status'>[],
  service: Service,
  addresses: readonly string[],
): readonly string[] {
  const lacking = members.flatMap(({ record }) => record.unserved?.find(isSame(service))?.addresses ?? [])
  if (lacking.length === 0) return addresses
  const isLacking = new Set(lacking)
  const isServed = (address: string): boolean =>
    members.some(
      ({ record, status }) =>
        (status === 'alive' || status === 'suspect') &&
        // Records from older versions lack this field.
        record.unserved !== undefined &&
        record.accepts.includes(address) &&
        isServedAt(record, service, address),
    )
  const served = addresses.filter((address) => !isLacking.has(address) || isServed(address))
  return served.length === 0 ? addresses : served
}

/** Whether the member's service accepts connections on the address. */
function isServedAt(record: ServingRecord, service: Service, address: string): boolean {
  const healthAt = address.includes(':') ? ipv6HealthOf : healthOf
  return healthAt(record, service, [address]) !== 'refused'
}

/** Whether any of the member's services accepts connections on the address. */
export function servesAny(record: ServingRecord, address: string): boolean {
  return record.services.some((service) => isServedAt(record, service, address))
}
