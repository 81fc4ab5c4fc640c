/** Advice for a service on the gossip port. It is valid at a VIP, but works only if the server binds the VIPs alone. */
import type { ConfigFile } from './keys.ts'
import { hasPort, portsOfEntry } from './ports.ts'

export function gossipPortConflict({ services, gossip }: Pick<ConfigFile, 'services' | 'gossip'>) {
  const isShared = services
    .filter(({ protocol }) => protocol === 'tcp')
    .some((one) =>
      one.targetPort === undefined ? hasPort(portsOfEntry(one), gossip.port) : one.targetPort === gossip.port,
    )
  if (!isShared) return undefined
  return {
    found: `tcp/${gossip.port} is both a service and the gossip port, so a server cannot bind it on the node IP or on all addresses`,
    remedy: 'choose another gossip.port on every node',
  }
}
