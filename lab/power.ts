/**
 * Simulates a power loss and reboot of a host. The host loses its kernel state and gets a new boot ID, which proves to
 * peers that its sockets are gone. From then on, `Lab.startDaemon` presents the new boot ID to the daemon.
 */
import { randomUUID } from 'node:crypto'
import { readdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { startHostRouting } from './bird.ts'
import { inNamespace, runOk } from './command.ts'
import type { Lab } from './lab.ts'
import { processesInNamespaces, signal, waitForEnd } from './processes.ts'

const END_TIMEOUT_MS = 60_000
/** Protocol number of the daemon's kernel routes for anycast VIPs. */
const ANYCAST_ROUTE_PROTOCOL = 205
const FRESH = ['arp_ignore=0', 'arp_announce=0']

/** Cuts a host off, then kills everything that runs there, so that nothing says a last word. */
export async function powerOff(lab: Lab, host: string): Promise<void> {
  await lab.killHost(host)
  const all = processesInNamespaces([lab.namespace(host)])
  for (const ref of all) signal(ref, 'SIGKILL')
  await waitForEnd(all, END_TIMEOUT_MS)
}

/**
 * Boots a host: clears it by hand, because the namespace stays; then come cable, server, routing daemon and DPR, in this order.
 * @param startDaemon instead of the lab's own
 */
export async function powerOn(lab: Lab, host: string, startDaemon = () => lab.startDaemon(host)): Promise<void> {
  const script = [
    // Old sockets would keep retransmitting, and their cached routes can block the deletion of an interface.
    'ss -K state all >/dev/null 2>&1 || true',
    'nft flush ruleset',
    'tc qdisc del dev eth0 clsact 2>/dev/null || true',
    // Interfaces that somebody has made outlive their maker.
    `for d in $(ip -o link show | cut -d ' ' -f 2 | cut -d @ -f 1 | tr -d :); do
       case $d in lo|eth0) ;; *) ip link delete $d ;; esac
     done`,
    // VIPs and alias addresses, including those that a restarting daemon leaves on the interface for a limited time.
    `for a in $(ip -o address show dev lo | awk '{ print $4 }'); do
       case $a in 127.0.0.1/8|::1/128) ;; *) ip address del $a dev lo 2>/dev/null || true ;; esac
     done`,
    'ip address flush dev eth0 dynamic',
    ...['-4', '-6'].map((family) => `ip ${family} route flush protocol ${ANYCAST_ROUTE_PROTOCOL} 2>/dev/null || true`),
    'ip neighbour flush all',
    ...['all', 'default', 'eth0'].flatMap((scope) => FRESH.map((key) => `sysctl -qw net.ipv4.conf.${scope}.${key}`)),
  ].join('\n')
  await runOk(inNamespace(lab.namespace(host), ['sh', '-ec', script]), { timeoutMs: END_TIMEOUT_MS })
  const { runtime, bootId } = lab.paths(host)
  for (const name of readdirSync(runtime)) rmSync(join(runtime, name), { recursive: true, force: true })
  writeFileSync(bootId, `${randomUUID()}\n`)
  await lab.restoreHost(host)
  if (lab.spec.servers) await lab.startServer(host)
  if (lab.spec.arrivals === 'anycast') await startHostRouting(lab.spec, lab.host(host))
  await startDaemon()
}
