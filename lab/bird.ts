/**
 * BGP for a lab with `arrivals: 'anycast'`. BIRD or FRR on every host advertises DPR's anycast VIPs to the router,
 * which spreads connections over those hosts with ECMP, hashing on ports. The hosts use the configuration from
 * docs/anycast.md.
 *
 *   client ── router ═╦═ BGP, BFD ═ h1: BIRD ◀── addresses on lo ── dpr
 *                     ╠════════════ h2: …
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { inNamespace, run, runOk } from './command.ts'
import { LabError } from './errors.ts'
import { hostPaths, labDirectory } from './files.ts'
import { spawnDetached } from './processes.ts'
import { cleanEnvironment } from './programs.ts'
import { startFrr } from './frr.ts'
import {
  ANYCAST_AS,
  anycastOf,
  blockOfOne,
  CLIENT_GATEWAY,
  labHosts,
  namespaceOf,
  ROUTER_LINK_ADDRESS,
  type LabHostPlan,
  type LabSpec,
  type RoutedHost,
} from './spec.ts'

/** BIRD's configuration on a host, which announces those of its anycast addresses that DPR has put on `lo`. */
export function birdConfig({ routerId, ipv4, ipv6, anycast }: RoutedHost): string {
  const session = (family: string, router: string, isOf: (address: string) => boolean) => `
protocol bgp router_${family} {
  local as ${ANYCAST_AS.hosts};
  neighbor ${router} as ${ANYCAST_AS.routers};
  bfd on;
  ${family} { import none; export where source = RTS_DEVICE && net ~ [ ${anycast.filter(isOf).map(blockOfOne).join(', ')} ]; };
}`
  const isIpv6 = (address: string) => address.includes(':')
  return [
    `router id ${routerId};

protocol device {}
protocol direct { interface "lo"; ipv4; ipv6; }
protocol bfd { interface "*" { interval 100 ms; multiplier 3; }; }`,
    session('ipv4', ipv4, (address) => !isIpv6(address)),
    ...(ipv6 === undefined ? [] : [session('ipv6', `${ipv6.router}%${ipv6.interface}`, isIpv6)]),
    '',
  ].join('\n')
}

function routerConfig(hosts: readonly LabHostPlan[], hasIpv6: boolean): string {
  const family = (name: string) => `
protocol kernel {
  merge paths on limit 64;
  ${name} { import none; export all; };
}`
  const sessions = hosts.flatMap((host) => [
    session(host.name, 'ipv4', host.gateway, host.address),
    ...(hasIpv6
      ? [session(`${host.name}_6`, 'ipv6', ROUTER_LINK_ADDRESS, `${linkAddressOf(host.mac)}%'${host.segment}'`)]
      : []),
  ])
  return [
    `router id ${CLIENT_GATEWAY};

protocol device {}
protocol bfd { interface "*" { interval 100 ms; multiplier 3; }; }`,
    family('ipv4'),
    ...(hasIpv6 ? [family('ipv6')] : []),
    ...sessions,
    '',
  ].join('\n')
}

function session(name: string, family: string, local: string, neighbour: string): string {
  return `
protocol bgp ${name} {
  local ${local} as ${ANYCAST_AS.routers};
  neighbor ${neighbour} as ${ANYCAST_AS.hosts};
  connect delay time 1;
  connect retry time 1;
  error wait time 1, 2;
  bfd on;
  ${family} {
    # Graceful shutdown: send no more clients to a node that is about to stop (RFC 8326).
    import filter { if (65535, 0) ~ bgp_community then bgp_local_pref = 0; accept; };
    export none;
  };
}`
}

/** The link-local address that the kernel makes of a MAC (RFC 4291, appendix A). */
function linkAddressOf(mac: string): string {
  const [a, b, c, d, e, f] = mac.split(':').map((text) => Number.parseInt(text, 16)) as [number, ...number[]]
  const groups = [((a ^ 2) << 8) | b!, (c! << 8) | 0xff, 0xfe00 | d!, (e! << 8) | f!]
  return `fe80::${groups.map((group) => group.toString(16)).join(':')}`
}

/** @throws LabError E_LAB_COMMAND */
export async function checkBird(): Promise<void> {
  const { code } = await run(['bird', '--version']).catch(() => ({ code: 1 }))
  if (code === 0) return
  throw new LabError(
    'E_LAB_COMMAND',
    'bird is not installed, but is required to announce anycast VIPs',
    'install BIRD 2 (Debian: bird2)',
  )
}

/** Starts BIRD on the router, and BIRD or FRR on all hosts. */
export async function startBird(spec: LabSpec): Promise<void> {
  const hosts = labHosts(spec)
  const router = namespaceOf(spec.name, 'router')
  // The router hashes addresses, protocol and ports. With policy 1 it would take the hash that the client's kernel has left
  // on the packet, which changes with every repetition; no cable carries it.
  const policies = ['ipv4', 'ipv6'].flatMap((family) => [
    `net.${family}.fib_multipath_hash_policy=3`,
    `net.${family}.fib_multipath_hash_fields=0x37`,
  ])
  await runOk(inNamespace(router, ['sysctl', '-qe', '-w', ...policies]))
  await start(router, labDirectory(spec.name), routerConfig(hosts, spec.family !== '4'))
  for (const host of hosts) await startHostRouting(spec, host)
}

/** Starts BIRD or FRR on one host. */
export async function startHostRouting(
  spec: LabSpec,
  { name, namespace, address, gateway }: LabHostPlan,
): Promise<void> {
  const { directory } = hostPaths(spec.name, name)
  const host = {
    routerId: address,
    ipv4: gateway,
    ...(spec.family !== '4' && { ipv6: { router: ROUTER_LINK_ADDRESS, interface: 'eth0' } }),
    anycast: anycastOf(spec),
  }
  if (spec.routing === 'frr') await startFrr(namespace, directory, host)
  // By default, BIRD refuses a session for one to five minutes after a BFD timeout.
  else await start(namespace, directory, birdConfig(host).replaceAll('bfd on;', 'bfd on;\n  error wait time 1, 2;'))
}

async function start(namespace: string, directory: string, config: string): Promise<void> {
  const file = (name: string) => join(directory, name)
  writeFileSync(file('bird.conf'), `log stderr all;\n${config}`)
  const command = ['bird', '-f', '-c', file('bird.conf'), '-s', file('bird.ctl')]
  await spawnDetached(inNamespace(namespace, command), {
    logFile: file('bird.log'),
    cwd: directory,
    env: cleanEnvironment(),
  })
}
