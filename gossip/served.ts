/** Computes the health of a member's services per VIP from its record. No I/O. */
import type { Member, MemberRecord, ServiceRecord } from './types.ts'

type Health = ServiceRecord['health']
type Service = Pick<ServiceRecord, 'protocol' | 'port'>
type ServingRecord = Pick<MemberRecord, 'services' | 'unserved'>

/**
 * Health of a member's service for IPv4 clients of the VIPs in `at`, or of all VIPs by default. A service that the
 * member does not list counts as `refused`.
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
 * Returns the subset of the given VIPs that a member must serve to receive connections for a service. VIPs on which no
 * member is known to serve it are excluded, unless that would exclude all. For example, mail and web may each listen on
 * a separate VIP.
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
