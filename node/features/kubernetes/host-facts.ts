/** Observes this host for the node-IP allocator. */
import { existsSync } from 'node:fs'
import { networkInterfaces } from 'node:os'
import type { HostFacts } from './node-ip-allocator.ts'
import type { KubeNode } from './nodes.ts'

export function readHostFacts(self: KubeNode | undefined): HostFacts {
  const own = new Set(Object.values(networkInterfaces()).flatMap((list = []) => list.map(({ address }) => address)))
  return {
    isIpvs: existsSync('/proc/sys/net/ipv4/conf/kube-ipvs0'),
    isBehindNat: !self?.externalIps.some((ip) => !ip.includes(':') && own.has(ip)),
  }
}
