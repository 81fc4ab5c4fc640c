/** A Service that DPR cannot serve gets an Event, and does not affect other Services. */
import { expect, test } from 'vitest'
import { accepts, expectNodes, underLoad } from '../harness/client.ts'
import { ipv4Of } from '../harness/network.ts'
import type { Served, ServiceOptions } from '../harness/services.ts'
import type { Site } from '../harness/site.ts'

type Row = [title: string, options: (existing: Served) => ServiceOptions, reason: string, message: RegExp]

const requesting = (address: string): ServiceOptions => ({ annotations: { 'dpr/addresses': address } })
const onPort = (port: number, protocol = 'TCP'): ServiceOptions => ({
  spec: { ports: [{ port, protocol, targetPort: 8080 }] },
})

const SCTP: Row = ['only an SCTP port', () => onPort(3868, 'SCTP'), 'UnsupportedProtocol', /sctp\/3868/u]
const ROWS: Record<Site['mode'], Row[]> = {
  'floating-vip': [
    SCTP,
    ['an address outside the pool', () => requesting('10.77.3.1'), 'AddressNotInPool', /10\.77\.3\.1/u],
    ["another Service's address", ({ addresses }) => requesting(addresses[0]!), 'AddressInUse', /default\/service-/u],
    ['a malformed address', () => requesting('10.77.1'), 'InvalidAnnotation', /10\.77\.1/u],
    ['a malformed count', () => ({ annotations: { 'dpr/address-count': 'many' } }), 'InvalidAnnotation', /count/u],
  ],
  'node-ip': [
    SCTP,
    ['a requested address', () => requesting('10.77.3.1'), 'AddressNotInPool', /pool/u],
    ['the SSH port', () => onPort(22), 'PortConflict', /SSH/u],
    ["the kubelet's port", () => onPort(10_250), 'PortConflict', /kubelet/u],
    ["DPR's gossip port", () => onPort(7_600), 'PortConflict', /DPR/u],
    ["another Service's port", ({ http }) => onPort(http), 'PortConflict', /default\/service-/u],
  ],
}

export function badServiceTests(site: Site): void {
  /** Runs an action while an existing Service is under load. */
  async function besideService(action: (existing: Served) => Promise<void>): Promise<void> {
    const existing = await site.services.serve()
    const load = await underLoad({ address: existing.addresses.at(-1)!, port: existing.http }, () => action(existing))
    expect(load.failures).toEqual([])
    expect(await site.services.addresses(existing)).toEqual(existing.addresses)
  }

  test.each(ROWS[site.mode])('a Service with %s gets an Event and no address', (_title, options, reason, message) =>
    besideService(async (existing) => {
      const bad = await site.services.create(options(existing))
      const event = await site.services.untilEvent(bad, reason)
      expect(event).toMatch(/^Warning/u)
      expect(event).toMatch(message)
      await site.services.serve()
      expect(await site.services.addresses(bad)).toEqual([])
      expect(await accepts({ address: ipv4Of('n3'), port: 10_250 }, 60_000)).toBe(true)
    }),
  )

  test('a Service with SCTP and TCP ports gets an Event, and serves TCP', async () => {
    const ports = ['TCP', 'SCTP'].map((protocol) => ({
      name: protocol.toLowerCase(),
      protocol,
      port: 80,
      targetPort: 8080,
    }))
    const entry = await site.services.serveVia('n3', { spec: { ports } })
    expect(await site.services.untilEvent(entry, 'UnsupportedProtocol')).toMatch(/sctp\/80/u)
    await expectNodes({ ...entry.requests, port: 80 }, ['n1', 'n2'])
  })

  if (site.mode === 'node-ip') return

  test('a Service waits with an Event while the pool is exhausted', () =>
    besideService(async () => {
      const { services } = site
      const large = { annotations: { 'dpr/address-count': '15' } }
      const first = await services.serve(large)
      await services.serve(large)
      const waiting = await services.create()
      expect(await services.untilEvent(waiting, 'PoolExhausted')).toMatch(/^Warning/u)
      expect(await services.addresses(waiting)).toEqual([])
      await services.delete(first)
      const { addresses, http } = await services.untilInForce(waiting)
      expect(first.addresses).toContain(addresses[0])
      await expectNodes({ address: addresses[0]!, port: http }, ['n1', 'n2'])
    }))
}
