/** Runs the IPv6 forwarding rule tests on the eBPF programs, with the core handling punted packets. */
import { afterAll, afterEach, describe, expect, it } from 'vitest'
import { ipv6Number } from '../../../system/ip/ipv6-number.ts'
import { B, C, tableOf } from '../../../lab/harness/core-harness.ts'
import { KernelHarness } from '../../../lab/harness/kernel-harness.ts'
import { ipipPacket, ipv6Of, pattern, tcpPacket, udpPacket, useFamily } from '../../../lab/harness/packets.ts'
import { RULES } from '../rules/all.ts'
import { ipv6Rules } from '../rules/ipv6.ts'

useFamily(6)
afterEach(() => KernelHarness.closeAll())
// Enough packets must be decided in the kernel, or all of it would have been the core's work.
afterAll(() => expect(KernelHarness.decidedInAll).toBeGreaterThan(1_000))

for (const [name, rules] of Object.entries({ ...RULES, ipv6: ipv6Rules })) describe(name, () => rules(KernelHarness))

it('a tunneled flow reaches the stack without a punt, and the worker learns its client address', () => {
  const h = new KernelHarness({ localLimit: 0, ring: Uint16Array.of(1, 2) })
  const through = (fields: Parameters<typeof tcpPacket>[0]): Uint8Array => ipipPacket({}, tcpPacket(fields))
  const source = '10.9.0.77'
  expect(h.sendUnread(through({ source }))).toBe('local')
  expect(h.sendUnread(through({ source, sequence: 1_001, flags: 'A' }))).toBe('local')
  expect(h.sendUnread(through({ source, sequence: 1_001, flags: 'PA', payload: pattern(900) }))).toBe('local')
  h.keepUp()
  const client = new Uint8Array(16)
  expect(h.core.flows.entries).toBe(1)
  expect(h.core.addresses.write(ipv6Number(ipv6Of(source), 0), client, 0)).toBe(true)
  expect(client).toEqual(ipv6Of(source))
})

it('a separate IPv6 table needs no worker', () => {
  const h = new KernelHarness({ ring: Uint16Array.of(B) })
  h.change({
    tables: [h.snapshot.tables[0]!, tableOf({ ring: Uint16Array.of(C) })],
    services: h.snapshot.services.map((service) => ({ ...service, ipv6Table: 1 })),
  })
  h.keepUp()
  expect([h.sendUnread(udpPacket({ payload: new Uint8Array(30) })), h.sendUnread(tcpPacket({}))]).toEqual([
    'ipip c',
    'ipip c',
  ])
})
