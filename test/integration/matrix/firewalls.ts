/**
 * Debian's ufw and firewalld on a lab host. Their packages are unpacked into a cache directory and never installed. They
 * run in the host's network namespace, in a throwaway copy of that directory with a D-Bus of its own (in-root.sh).
 */
import { mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import { onTestFinished } from 'vitest'
import { DebianPrograms } from '../../../lab/debian-programs.ts'
import type { Lab } from '../../../lab/lab.ts'
import { GOSSIP_PORT } from '../../../lab/spec.ts'
import { untilPasses } from '../../patience.ts'
import { VPN_PORT } from './interfaces.ts'
import { runDuringTest } from './site.ts'
import { sh } from '../hosts.ts'

const WIREGUARD_PORT = 51_820
/** What docs/network.md tells users to open besides their services, and the port of the hosts' VPN. */
export const CLUSTER_PORTS = [
  { protocol: 'tcp', port: GOSSIP_PORT },
  { protocol: 'udp', port: GOSSIP_PORT },
  { protocol: 'udp', port: WIREGUARD_PORT },
  { protocol: 'udp', port: VPN_PORT },
] as const

const programs = new DebianPrograms(
  'firewalls',
  'ufw,firewalld,dbus-daemon,dbus-system-bus-common,iptables,nftables,procps,dash,coreutils,sed,grep,base-files,' +
    'base-passwd,libc-bin,netbase',
)

/** Runs a script in the unpacked system until the end of the test. @returns when the script has loaded the rule */
async function runFirewall(lab: Lab, host: string, script: string, isLoaded: string): Promise<void> {
  programs.fetch()
  const tables = async (): Promise<string[]> => (await sh(lab, host, 'nft list tables')).split('\n')
  const before = await tables()
  // Registered first, so it runs after the firewall has ended.
  onTestFinished(async () => {
    const added = (await tables()).filter((table) => !before.includes(table) && !table.includes(' dpr'))
    for (const table of added) await untilPasses(() => sh(lab, host, `nft delete ${table}`))
  })
  const scratch = mkdtempSync(join(lab.paths(host).work, 'root-'))
  const isolated = ['unshare', '--mount', '--pid', '--kill-child', 'sh', join(import.meta.dirname, 'in-root.sh')]
  runDuringTest(lab, host, [...isolated, programs.root, scratch, script], 'SIGKILL')
  await untilPasses(() => sh(lab, host, isLoaded.replace('SCRATCH', scratch)), { everyMs: 200 })
}

/**
 * Enables ufw with its default policies.
 * @param rules arguments of `ufw allow`
 * @param setUp shell commands to run first
 */
export function enableUfw(lab: Lab, host: string, rules: readonly string[], setUp = ''): Promise<void> {
  const allowed = [`${GOSSIP_PORT}`, `${WIREGUARD_PORT}/udp`, `${VPN_PORT}/udp`, ...rules]
  const script = `
    cp /usr/share/ufw/ufw.conf /usr/share/ufw/iptables/*.rules /etc/ufw/
    ${setUp}
    ${allowed.map((rule) => `ufw allow ${rule}`).join('\n')}
    ufw --force enable
    touch /scratch/enabled
    exec sleep infinity`
  return runFirewall(lab, host, script, 'test -e SCRATCH/enabled')
}

/** Starts firewalld with its stock configuration, eth0 in the zone `public`, and one TCP port open. */
export function startFirewalld(lab: Lab, host: string, port: number): Promise<void> {
  const ports = [...CLUSTER_PORTS, { protocol: 'tcp', port }]
  const open = ports.map((one) => `<port protocol="${one.protocol}" port="${one.port}"/>`).join('')
  const script = `
    sed 's|</zone>|<interface name="eth0"/>${open}&|' /usr/lib/firewalld/zones/public.xml >/etc/firewalld/zones/public.xml
    mkdir /run/dbus
    dbus-daemon --system --fork --nopidfile
    exec firewalld --nofork --nopid --log-target console`
  return runFirewall(lab, host, script, `nft list table inet firewalld 2>&1 | grep -q 'dport ${port} '`)
}
