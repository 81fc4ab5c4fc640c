/** Advice for a service on the gossip port. It is valid at a VIP, but only with a server that binds the VIPs alone. */
import type { ConfigFile } from './keys.ts'
import { hasPort, portsOfEntry } from './ports.ts'

export function gossipPortConflict({ services, gossip }: Pick<ConfigFile, 'services' | 'gossip'>) {
  const isShared = services.some(
    (service) =>
      service.protocol === 'tcp' && service.targetPort === undefined && hasPort(portsOfEntry(service), gossip.port),
  )
  if (!isShared) return undefined
  return {
    found: `tcp/${gossip.port} is both a service and the gossip port, so a server cannot bind it on all addresses`,
    remedy: 'choose another gossip.port on every node, or bind the server only to the VIPs',
  }
}
