/**
 * Runs FRR instead of BIRD on a lab host. FRR advertises the addresses that DPR adds to `lo`, using the configuration
 * from docs/anycast.md.
 */
import { existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { inNamespace, runOk } from './command.ts'
import { spawnDetached } from './processes.ts'
import { cleanEnvironment } from './programs.ts'
import { ANYCAST_AS, blockOfOne, type RoutedHost } from './spec.ts'
import { untilTrue } from './waiting.ts'

/** Directory where Debian has FRR's daemons: not in any PATH. */
export const FRR_DIRECTORY = '/usr/lib/frr'
const DAEMONS = ['zebra', 'bfdd', 'bgpd'] as const
const START_MS = 10_000

/** First version of FRR in which an address of the host is a `local` route, besides or in the place of a `connected` one. */
const WITH_LOCAL_ROUTES = 10

/**
 * FRR's configuration on a host. What is not permitted is not announced, and nothing is learnt: sessions between two AS need a
 * policy (RFC 8212).
 * @param version the first part of FRR's
 */
export function frrConfig({ routerId, ipv4, ipv6, anycast }: RoutedHost, version: number): string {
  const families = [
    { family: 'ipv4', ip: 'ip', neighbour: ipv4, list: anycast.filter((address) => !address.includes(':')) },
    { family: 'ipv6', ip: 'ipv6', neighbour: ipv6?.router, list: anycast.filter((address) => address.includes(':')) },
  ].flatMap(({ neighbour, ...rest }) => (neighbour === undefined ? [] : [{ ...rest, neighbour }]))
  const permitted = families.flatMap(({ family, ip, list }) => [
    ...list.map((address) => `${ip} prefix-list anycast permit ${blockOfOne(address)}`),
    `route-map anycast permit ${family === 'ipv4' ? 4 : 6}`,
    ` match ${ip} address prefix-list anycast`,
    'exit',
  ])
  const neighbours = families.flatMap(({ neighbour }) => [
    ` neighbor ${neighbour} remote-as ${ANYCAST_AS.routers}`,
    ` neighbor ${neighbour} bfd profile fast`,
    ...(neighbour === ipv6?.router ? [` neighbor ${neighbour} interface ${ipv6.interface}`] : []),
  ])
  const announced = families.flatMap(({ family, neighbour }) => [
    ` address-family ${family} unicast`,
    '  redistribute connected route-map anycast',
    ...(version < WITH_LOCAL_ROUTES ? [] : ['  redistribute local route-map anycast']),
    ...(family === 'ipv6' ? [`  neighbor ${neighbour} activate`] : []),
    `  neighbor ${neighbour} route-map anycast out`,
    ' exit-address-family',
  ])
  return `${[
    ...permitted,
    'bfd',
    ' profile fast',
    '  transmit-interval 100',
    '  receive-interval 100',
    'exit',
    `router bgp ${ANYCAST_AS.hosts}`,
    ` bgp router-id ${routerId}`,
    ...neighbours,
    ...announced,
  ].join('\n')}\n`
}

/** @param parent of the directory where FRR's files are made */
export async function startFrr(namespace: string, parent: string, host: RoutedHost): Promise<void> {
  const directory = join(parent, 'frr')
  mkdirSync(directory)
  const file = (name: string) => join(directory, name)
  const about = await runOk([join(FRR_DIRECTORY, 'bgpd'), '--version'])
  const version = Number(/version (\d+)/u.exec(about)?.[1])
  writeFileSync(file('frr.conf'), frrConfig(host, version))
  // FRR's daemons give up being root, and make their sockets after that.
  await runOk(['chown', 'frr:frr', directory])
  for (const name of DAEMONS) {
    const sockets = ['--vty_socket', directory, '-z', file('zserv.api'), '-i', file(`${name}.pid`)]
    const own = name === 'bfdd' && version < WITH_LOCAL_ROUTES ? ['--bfdctl', file('bfdd.sock')] : []
    const command = [join(FRR_DIRECTORY, name), '-f', '/dev/null', ...sockets, ...own, '-P', '0', '--log', 'stdout']
    await spawnDetached(inNamespace(namespace, command), {
      logFile: file(`${name}.log`),
      cwd: directory,
      env: cleanEnvironment(),
    })
  }
  await untilTrue('FRR is listening', async () => DAEMONS.every((name) => existsSync(file(`${name}.vty`))), START_MS)
  // One file configures all daemons, as with Debian's service.
  await runOk(['vtysh', '--vty_socket', directory, '--config_dir', directory, '-b'])
}
