/** The default of the `tunnels` key. Pure. */
import { encryptionOf, type EncryptionKeys } from './encryption.ts'
import type { Config } from './keys.ts'
import { isPlaceholder } from './placeholder.ts'

type TunnelKeys = EncryptionKeys & Partial<Pick<Config, 'addressing' | 'kubernetes' | 'nodeAddress' | 'reachedAt'>>

/**
 * Most providers block IP protocols 4 and 41, IPIP does not pass NAT, and a Kubernetes network plugin may use IPIP
 * itself. Elsewhere IPIP needs no open port and has the smaller header.
 */
export function defaultTunnels(config: TunnelKeys): 'ip' | 'udp' {
  const { addressing, kubernetes, publishNodeAddress, floatingIps, nodeAddress = '', reachedAt } = config
  if (addressing === 'mac' || addressing === 'nat') return 'ip'
  if (kubernetes !== undefined) return 'udp'
  const isAtProvider = publishNodeAddress === true || floatingIps !== undefined || reachedAt !== undefined
  const isIpv6Only = isPlaceholder(nodeAddress) || nodeAddress.includes(':')
  return (isAtProvider || isIpv6Only) && encryptionOf(config) !== 'all' ? 'udp' : 'ip'
}
