/** In-kernel load balancers that have no process: nftables and IPVS. */
import { addVip, BALANCER, change, onBalancer, serversOf, type Setup, untilForwarding } from './setup.ts'
import { isInstalled } from '../../command.ts'
import type { Lab } from '../../lab.ts'
import { SERVICE_PORT } from '../../spec.ts'

/**
 * Rules that rewrite each new connection's destination to the next server, where conntrack keeps it (nft(8), "numgen" and "NAT
 * STATEMENTS"). Replies must come back the same way to be rewritten as well. So the source is rewritten, too, as Kubernetes'
 * kube-proxy does, which costs the servers the client's address; the other way, the balancer as every server's gateway, would
 * keep it.
 *
 * The source is the address that clients are told, and not the host's own (`masquerade`): from that one the proxies have
 * connected before, and their connections that still wait on the servers (TIME_WAIT) would refuse some of the new ones for a
 * second, by timestamps of another clock (PAWS).
 */
function nftRules(address: string, servers: readonly string[]): string {
  const next = servers.map((server, i) => `${i} : ${server}`).join(', ')
  return `table ip balancer {
  chain to-servers {
    type nat hook prerouting priority dstnat
    ip daddr ${address} tcp dport ${SERVICE_PORT} dnat to numgen inc mod ${servers.length} map { ${next} }
  }
  chain and-back {
    type nat hook postrouting priority srcnat
    ct status dnat snat to ${address}
  }
}
`
}

/** Enables forwarding. With a single interface, the kernel would otherwise send ICMP redirects that bypass the balancer. */
function forwarding(on: boolean): string {
  const redirects = ['all', 'eth0'].map((scope) => `net.ipv4.conf.${scope}.send_redirects=${on ? 0 : 1}`)
  return `sysctl -qw net.ipv4.ip_forward=${on ? 1 : 0} ${redirects.join(' ')}`
}

export function nftablesSetup(lab: Lab): Setup {
  const { vip, servers, ...common } = onBalancer(lab)
  return {
    name: 'nftables DNAT',
    ...common,
    settings: [
      'round robin with “numgen inc”; conntrack pins each connection to its server; default timeouts and table size',
      'SNAT toward the servers, so that replies return through the balancer; servers see the address of the balancer',
      'no health checks: the operator would need a script or daemon that edits the nftables map',
    ],
    missing: async () => (isInstalled('nft') ? undefined : 'not installed: apt-get install nftables'),
    async start(scope) {
      await addVip(scope, lab)
      await change(scope, lab, BALANCER, forwarding(true), forwarding(false))
      await change(scope, lab, BALANCER, `nft '${nftRules(vip, servers)}'`, 'nft delete table ip balancer')
      await untilForwarding(lab, vip, scope.signal, () => 'nft accepted the rules')
    },
  }
}

/**
 * Commands for ipvsadm: one service, every server reached by direct routing (ipvsadm(8), "--gatewaying"). The balancer passes
 * each packet on by the server's MAC address, and the server answers the client itself, as with DPR. For that every server has
 * the address on its `lo` and is silent about it in ARP.
 */
export function ipvsCommands(address: string, servers: readonly string[]): string[] {
  const service = `--tcp-service ${address}:${SERVICE_PORT}`
  return [
    `ipvsadm --add-service ${service} --scheduler rr`,
    ...servers.map((server) => `ipvsadm --add-server ${service} --gatewaying --real-server ${server}:${SERVICE_PORT}`),
  ]
}

/** Keeps a server from using the address on `lo` in ARP requests and replies (ip-sysctl.rst). */
function hideFromArp(on: boolean): string {
  const settings = ['all', 'eth0'].flatMap((scope) => [
    `net.ipv4.conf.${scope}.arp_ignore=${on ? 1 : 0}`,
    `net.ipv4.conf.${scope}.arp_announce=${on ? 2 : 0}`,
  ])
  return `sysctl -qw ${settings.join(' ')}`
}

export function ipvsSetup(lab: Lab): Setup {
  const { vip, servers, ...common } = onBalancer(lab)
  return {
    name: 'IPVS',
    ...common,
    settings: [
      'direct routing (DSR), round robin; default timeouts and table sizes',
      'no health checks: IPVS relies on keepalived or ldirectord',
    ],
    async missing() {
      if (!isInstalled('ipvsadm')) return 'not installed: apt-get install ipvsadm'
      // Listing loads the module, if there is one.
      const { code, stderr } = await lab.exec(BALANCER, ['ipvsadm', '--list', '--numeric'])
      return code === 0 ? undefined : `unavailable: this kernel has no ip_vs (${stderr.trim().split('\n', 1)[0]})`
    },
    async start(scope) {
      for (const { name } of serversOf(lab)) {
        await change(scope, lab, name, hideFromArp(true), hideFromArp(false))
        await addVip(scope, lab, name, 'lo')
      }
      await addVip(scope, lab)
      await change(scope, lab, BALANCER, ipvsCommands(vip, servers).join('\n'), 'ipvsadm --clear')
      await untilForwarding(lab, vip, scope.signal, () => 'ipvsadm accepted the service')
    },
  }
}
