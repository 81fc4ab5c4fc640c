/** The columns of the matrix. Each is one lab of two hosts that publishes both address families. */
import type { LabSpecOptions } from '../../../lab/spec.ts'

const NODE_IP = { network: 'provider', segments: 1, hostsPerSegment: 2 } as const

export const MODES = {
  'node-IP, WireGuard': { ...NODE_IP, encryption: 'all' },
  'node-IP, UDP tunnels': { ...NODE_IP, encryption: 'none' },
  'floating VIP, by MAC': { segments: 1, hostsPerSegment: 2, encryption: 'none' },
  'floating VIP, by tunnel': { segments: 2, hostsPerSegment: 1, encryption: 'none' },
} as const satisfies Record<string, LabSpecOptions>

export type Mode = keyof typeof MODES
