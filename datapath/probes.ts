/** Entry file: ARP, NDP and ICMP probes of other hosts, and the results of path probes. */
export { AnycastBeacons, type ForeignAnycastHost } from './paths/anycast-beacons.ts'
export { HostPing } from './paths/host-ping.ts'
export { Neighbours, type NeighbourCounters, type NeighbourQuery } from './paths/neighbours.ts'
export type { DatapathPaths, MemberPaths, PathFigures } from './paths/path-states.ts'
export { TranslatedServers } from './paths/translated-servers.ts'
