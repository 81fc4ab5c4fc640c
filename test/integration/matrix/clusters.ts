/** The clusters of the matrix: one lab of two hosts for each mode and each kind of interface that the mode supports. */
import type { DatapathName, LabSpecOptions } from '../../../lab/spec.ts'

const RENTED = { network: 'provider', segments: 1, hostsPerSegment: 2, family: 'both' } as const
const OWN = { encryption: 'none', family: 'both' } as const

export const MODES = {
  'node-IP, WireGuard': { ...RENTED, encryption: 'all' },
  'node-IP, UDP tunnels': { ...RENTED, encryption: 'none' },
  'floating VIP, by MAC': { ...OWN, segments: 1, hostsPerSegment: 2 },
  'floating VIP, by tunnel': { ...OWN, segments: 2, hostsPerSegment: 1 },
  // Only IPv4 has anchors.
  'floating IP': { ...RENTED, encryption: 'none', family: '4' },
} as const satisfies Record<string, LabSpecOptions>

export type Mode = keyof typeof MODES

export const INTERFACE_KINDS = ['one NIC', 'second NIC', 'VPN'] as const

export interface Cluster {
  mode: Mode
  kind: (typeof INTERFACE_KINDS)[number]
  datapath: DatapathName
  /** Whether the cluster also compares redirected and direct clients under every host set-up. */
  comparesClients?: true
}

export const CLUSTERS: readonly Cluster[] = [
  { mode: 'node-IP, WireGuard', kind: 'one NIC', datapath: 'bpf', comparesClients: true },
  { mode: 'node-IP, UDP tunnels', kind: 'one NIC', datapath: 'tun', comparesClients: true },
  { mode: 'floating VIP, by MAC', kind: 'one NIC', datapath: 'bpf', comparesClients: true },
  { mode: 'floating VIP, by tunnel', kind: 'one NIC', datapath: 'tun', comparesClients: true },
  { mode: 'floating IP', kind: 'one NIC', datapath: 'tun' },
  { mode: 'node-IP, WireGuard', kind: 'second NIC', datapath: 'tun', comparesClients: true },
  { mode: 'node-IP, UDP tunnels', kind: 'second NIC', datapath: 'bpf' },
  { mode: 'floating VIP, by MAC', kind: 'second NIC', datapath: 'bpf', comparesClients: true },
  { mode: 'floating VIP, by tunnel', kind: 'second NIC', datapath: 'bpf' },
  { mode: 'floating IP', kind: 'second NIC', datapath: 'bpf' },
  { mode: 'node-IP, WireGuard', kind: 'VPN', datapath: 'tun' },
  { mode: 'node-IP, UDP tunnels', kind: 'VPN', datapath: 'bpf', comparesClients: true },
]

export const isNodeIp = ({ mode }: Cluster): boolean => mode.startsWith('node-IP')
export const isFloatingIp = ({ mode }: Cluster): boolean => mode === 'floating IP'
export const isRented = (cluster: Cluster): boolean => isNodeIp(cluster) || isFloatingIp(cluster)
