/** Finds the ports whose IPv6 clients pass through docker-proxy, which hides their addresses from the server. */
import { existsSync } from 'node:fs'
import { networkInterfaces } from 'node:os'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { someOf } from '../../base/format.ts'
import { localServices } from '../../features/health/checks/service-addresses.ts'
import { hasPort } from '../../base/config/ports.ts'
import { dnatTarget } from '../../host/published-ports/dnat-target.ts'
import { processesNamed, readDockerProxies } from '../../host/published-ports/docker-proxies.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { warning, type CheckResult } from './check.ts'
import { familiesOf, servedFamilies, servesIpv6 } from './client-addresses.ts'
import type { Listener, ServerFacts } from './listeners.ts'

const NAMED_MAX = 8
const REMEDY =
  'set enable_ipv6: true on the Compose network, then run docker compose down and docker compose up --wait. Before ' +
  'Docker 27, also give the network an IPv6 subnet, set "experimental": true and "ip6tables": true in ' +
  '/etc/docker/daemon.json, and restart Docker. The server must listen on [::]'

/** A container cannot see Docker's processes. There, an IPv6 socket beside a published IPv4 port suggests a proxy. */
export async function checkDocker({ listeners, config }: ServerFacts): Promise<CheckResult[]> {
  const ipv6 = Object.values(networkInterfaces())
    .flat()
    .find((one) => one?.scopeid === 0 && one.address !== '::1')?.address
  if (ipv6 === undefined || !servesIpv6(config)) return []
  const isGuess = existsSync('/.dockerenv') && (await processesNamed('dockerd')).length === 0
  const sockets = isGuess
    ? listeners.filter((one) => one.ipv6 && one.address === '*').map((one) => ({ ...one, address: '::' }))
    : (await readDockerProxies()).map(({ from }) => from)
  const names = new Set<string>()
  for (const socket of sockets.filter((one) => hasIpv6Clients(config, one))) {
    if (isGuess && (await isTranslated(socket, config.nodeAddress)) !== true) continue
    if ((await isTranslated(socket, socket.address === '::' ? ipv6 : socket.address)) === false)
      names.add(`${socket.protocol}/${socket.port}`)
  }
  if (names.size === 0) return []
  const clients = `IPv6 clients of ${someOf([...names].toSorted(), NAMED_MAX)}${isGuess ? ' probably' : ''}`
  return [warning(`${clients} appear as the Docker bridge's address, because docker-proxy forwards them`, REMEDY)]
}

async function isTranslated(socket: Listener, address: string): Promise<boolean | undefined> {
  const to = await dnatTarget({ ...socket, address })
  return to && ![address, '127.0.0.1'].includes(to.address)
}

/** Whether a socket belongs to a local service with an IPv6 address. */
export function hasIpv6Clients(config: ServerFacts['config'], { protocol, address, port }: Listener): boolean {
  if (!isIpv6Text(address) || address === '::1') return false
  const table = serviceTableOf(config)
  return localServices(config, table)
    .filter((service) => service.protocol === protocol && hasPort(service.ports, port))
    .some((service) =>
      familiesOf(servedFamilies(config), table, service, port).some(({ nfproto }) => nfproto === 'ipv6'),
    )
}
