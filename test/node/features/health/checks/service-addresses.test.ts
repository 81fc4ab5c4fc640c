/** Health by service: which services, ports and addresses count on this node. */
import { expect, it } from 'vitest'
import { Listeners } from '../../../../../system/sockets/listeners.ts'
import { servingOf } from '../../../../../node/features/health/checks/faults.ts'
import { ListenerStates } from '../../../../../node/features/health/checks/listener-states.ts'
import {
  addressLookup,
  listeningPorts,
  localServices,
} from '../../../../../node/features/health/checks/service-addresses.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'

const [A, B, C, V6] = ['10.1.0.101', '10.1.0.102', '10.1.0.103', '2001:db8::1'] as const
const table = serviceTableOf({
  services: [
    { name: 'shop', protocol: 'tcp', port: 443, vips: [A] },
    { name: 'blog', protocol: 'tcp', port: 443, vips: [B] },
    { name: 'web', protocol: 'tcp', ports: [80, 443] },
    { name: 'ftp', protocol: 'tcp', ports: [21, '30000-30100'] },
    { name: 'mail', protocol: 'tcp', port: 25, nodes: ['role=mail'] },
  ],
})

/** Returns the faults on a host that listens on `sockets` and refuses every probe. */
function faultsWith(sockets: [port: number, address?: string][], labels: Record<string, string> = {}): string[] {
  const listeners = new Listeners()
  for (const [port, address] of sockets) listeners.add('tcp', port, address, 4)
  const states = new ListenerStates()
  const scan = {
    services: listeningPorts(localServices({ name: 'h1', labels }, table)),
    addressesOf: addressLookup(table, [A, B, C]),
    listeners,
    destinationsOf: (_: unknown, address: string) => [address],
    completedHandshakes: () => 0,
    isChecked: () => false,
  }
  for (const target of states.scan(scan, 0)) states.probed(target, 'closed', 0)
  return states.faults().map(({ service, address = 'everywhere', why }) => `${service} ${address}: ${why}`)
}

it('needs no listener on a range, or for a service of other nodes', () => {
  expect(faultsWith([[21], [80], [443]])).toEqual([])
  expect(faultsWith([[21], [80], [443]], { role: 'mail' })).toEqual(['mail everywhere: nothing is listening on tcp/25'])
})

it('judges services on the same port separately, each at its own VIPs', () => {
  expect(faultsWith([[21], [80], [443, A], [443, C]])).toEqual(['blog everywhere: nothing is listening on tcp/443'])
})

it('needs a listener on every single port of a service', () => {
  expect(faultsWith([[21], [80], [443, A], [443, B]])).toEqual(['web everywhere: nothing is listening on tcp/443'])
})

it.each([[A], [V6]])('a service is refused if its only VIP, %s, is', (address) => {
  const service = { name: 'shop', protocol: 'tcp' as const, port: 443, vips: [address] }
  const serving = servingOf([service], [A, B, V6], [], [{ service: 'shop', address, why: '', remedy: '' }])
  expect(serving).toMatchObject({ health: new Map([['shop', 'refused']]), unserved: [] })
})
