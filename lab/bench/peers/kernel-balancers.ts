/** In-kernel load balancers that have no process: nftables and IPVS. */
import {
  addAddress,
  BALANCER,
  balancerAddress,
  removeAddress,
  serverAddresses,
  serversOf,
  type Setup,
  untilForwarding,
} from './setup.ts'
import { inNamespace, isInstalled, runOk } from '../../command.ts'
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
export function nftRules(address: string, servers: readonly string[]): string {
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

/** Settings of a host that forwards, in and out by one interface: the kernel would advise clients and router to go past it. */
function forwarding(on: boolean): string[] {
  const redirects = ['all', 'eth0'].map((scope) => `net.ipv4.conf.${scope}.send_redirects=${on ? 0 : 1}`)
  return [`net.ipv4.ip_forward=${on ? 1 : 0}`, ...redirects]
}

export class NftablesSetup implements Setup {
  readonly name = 'nftables DNAT'
  readonly lab: Lab
  readonly addresses: readonly string[]
  readonly forwarder = BALANCER
  readonly settings = [
    'round robin with “numgen inc”; conntrack pins each connection to its server; default timeouts and table size',
    'SNAT toward the servers, so that replies return through the balancer; servers see the address of the balancer',
    'no health checks: the operator would need a script or daemon that edits the nftables map',
  ]
  /** No process can die: rules and connections are the kernel's. */
  readonly crash = null

  constructor(lab: Lab) {
    this.lab = lab
    this.addresses = [balancerAddress(lab)]
  }

  async missing(): Promise<string | undefined> {
    return isInstalled('nft') ? undefined : 'not installed: apt-get install nftables'
  }

  async start(signal: AbortSignal): Promise<void> {
    const { lab } = this
    await addAddress(lab)
    await runOk(inNamespace(lab.namespace(BALANCER), ['sysctl', '-qw', ...forwarding(true)]))
    const rules = nftRules(balancerAddress(lab), serverAddresses(lab))
    await runOk(inNamespace(lab.namespace(BALANCER), ['nft', '-f', '-']), { input: rules })
    await untilForwarding(lab, signal, () => 'nft accepted the rules')
  }

  async stop(): Promise<void> {
    await this.lab.exec(BALANCER, ['nft', 'delete', 'table', 'ip', 'balancer'])
    await this.lab.exec(BALANCER, ['sysctl', '-qw', ...forwarding(false)])
    await removeAddress(this.lab)
  }

  cpuSeconds(): null {
    return null
  }
}

/**
 * Commands for ipvsadm: one service, every server reached by direct routing (ipvsadm(8), "--gatewaying"). The balancer passes
 * each packet on by the server's MAC address, and the server answers the client itself, as with DPR. For that every server has
 * the address on its `lo` and is silent about it in ARP.
 */
export function ipvsCommands(address: string, servers: readonly string[]): string[][] {
  const service = `${address}:${SERVICE_PORT}`
  const add = ['ipvsadm', '--add-server', '--tcp-service', service, '--gatewaying', '--real-server']
  return [
    ['ipvsadm', '--add-service', '--tcp-service', service, '--scheduler', 'rr'],
    ...servers.map((server) => [...add, `${server}:${SERVICE_PORT}`]),
  ]
}

/**
 * Settings of a server that answers ARP for what the asked interface has alone, and never names the address on `lo`
 * (ip-sysctl.rst).
 */
function silence(on: boolean): string[] {
  return ['all', 'eth0'].flatMap((scope) => [
    `net.ipv4.conf.${scope}.arp_ignore=${on ? 1 : 0}`,
    `net.ipv4.conf.${scope}.arp_announce=${on ? 2 : 0}`,
  ])
}

export class IpvsSetup implements Setup {
  readonly name = 'IPVS'
  readonly lab: Lab
  readonly addresses: readonly string[]
  readonly forwarder = BALANCER
  readonly settings = [
    'direct routing (DSR), round robin; default timeouts and table sizes',
    'no health checks: IPVS relies on keepalived or ldirectord',
  ]
  /** No process can die: table and connections are the kernel's. */
  readonly crash = null

  constructor(lab: Lab) {
    this.lab = lab
    this.addresses = [balancerAddress(lab)]
  }

  /** Has ipvsadm list something, which is the proof: it loads the module where there is one. */
  async missing(): Promise<string | undefined> {
    if (!isInstalled('ipvsadm')) return 'not installed: apt-get install ipvsadm'
    const { code, stderr } = await this.lab.exec(BALANCER, ['ipvsadm', '--list', '--numeric'])
    return code === 0 ? undefined : `unavailable: this kernel has no ip_vs (${stderr.trim().split('\n', 1)[0]})`
  }

  async start(signal: AbortSignal): Promise<void> {
    const { lab } = this
    const address = balancerAddress(lab)
    for (const { namespace } of serversOf(lab)) {
      await runOk(inNamespace(namespace, ['sysctl', '-qw', ...silence(true)]))
      await runOk(['ip', '-n', namespace, 'address', 'replace', `${address}/32`, 'dev', 'lo'])
    }
    await addAddress(lab)
    for (const argv of ipvsCommands(address, serverAddresses(lab))) {
      await runOk(inNamespace(lab.namespace(BALANCER), argv))
    }
    await untilForwarding(lab, signal, () => 'ipvsadm accepted the service')
  }

  /** Takes the address from `lo` before ARP is answered as usual: without it, a server has nothing to be silent about. */
  async stop(): Promise<void> {
    const { lab } = this
    await lab.exec(BALANCER, ['ipvsadm', '--clear'])
    await removeAddress(lab)
    for (const { name } of serversOf(lab)) {
      await lab.exec(name, ['ip', 'address', 'del', `${balancerAddress(lab)}/32`, 'dev', 'lo'])
      await lab.exec(name, ['sysctl', '-qw', ...silence(false)])
    }
  }

  cpuSeconds(): null {
    return null
  }
}
