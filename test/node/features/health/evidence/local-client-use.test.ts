/** The condition `local-clients-stay` needs evidence that a site is affected. */
import { expect, it } from 'vitest'
import { LocalClientUse } from '../../../../../node/features/health/evidence/local-client-use.ts'
import type { ClusterState } from '../../../../../node/state/cluster-state.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import { parseIpv4 } from '../../../../../system/ip/bytes.ts'
import { SocketList, SocketScope, TCP_ESTABLISHED } from '../../../../../system/sockets/local-sockets.ts'

const VIP = '10.1.0.101'
const USUAL = { config: {}, hasBpf: true, client: VIP, ports: [40_000, 40_000], resolver: '10.1.0.254', isOut: true }
const table = serviceTableOf({
  services: [
    { protocol: 'tcp', port: 80 },
    { protocol: 'udp', port: 53 },
  ],
})

it.each<[string, Partial<typeof USUAL>, RegExp]>([
  ['a pool without the key', {}, /tcp\/80.*localClients is off/u],
  ['a pool without eBPF', { config: { localClients: true }, hasBpf: false }, /eBPF/u],
  ['the VIP as resolver', { ports: [40_000], resolver: VIP }, /use udp\/53,/u],
  ['the key and eBPF', { config: { localClients: true } }, /^$/u],
  ['the key turned off', { config: { localClients: false } }, /^$/u],
  ['an eligible node', { isOut: false }, /^$/u],
  ['health checks', { ports: [40_000, 40_001] }, /^$/u],
  ['an outside client', { client: '10.9.0.9' }, /^$/u],
])('%s', (_name, given, text) => {
  const { config, hasBpf, client, ports, resolver, isOut } = { ...USUAL, ...given }
  let nowMs = 0
  const use = new LocalClientUse({
    clusterState: () => ({ config, plan: { vips: [VIP] }, services: { table } }) as unknown as ClusterState,
    hasBpf,
    resolvers: () => [resolver],
    shouldLeave: () => isOut,
    nowMs: () => nowMs,
  })
  for (const port of ports) {
    const list = new SocketList(new SocketScope([parseIpv4(VIP)], [80]), (nowMs += 60_000))
    list.add(parseIpv4(client), port, parseIpv4(VIP), 80, TCP_ESTABLISHED)
    use.observe(list.finish())
  }
  expect(use.conditions.map((one) => one.text).join()).toMatch(text)
})
