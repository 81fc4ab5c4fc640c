/** The doctor's findings about servers that bind a VIP. */
import { expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { evaluateBoot, type BootFacts } from '../../../../node/interfaces/doctor/boot.ts'

const config = parseConfig(
  `{ name: a, nodeAddress: 10.1.0.1, publishedRanges: [10.1.0.96/28, "2001:db8::100/120"],
     services: [{ protocol: udp, port: 53 }],
     floatingIps: { provider: hetzner, addresses: [203.0.113.10] } }`,
  'config.yaml',
)

test.each<[string, BootFacts['unit'], number | undefined, RegExp]>([
  ['*', 'missing', undefined, /^$/u],
  ['10.1.0.1', 'missing', undefined, /^$/u],
  ['10.1.0.101', 'runs', undefined, /^ok dpr-boot/u],
  ['10.1.0.101', 'unused', 1, /^ok a\.conf/u],
  ['10.1.0.101', 'runs', 0, /^warning .*a\.conf sets net\.ipv4\.ip_nonlocal_bind to 0/u],
  ['2001:db8::101', 'masked', undefined, /^warning .*unmask.*net\.ipv6\.ip_nonlocal_bind/u],
  ['203.0.113.10', 'disabled', undefined, /^warning .*udp\/53 at 203\.0\.113\.10.*systemctl enable dpr/u],
])('a server at %s, with the unit state %s and %s in sysctl.d', (address, unit, value, expected) => {
  const results = evaluateBoot({
    config,
    listeners: [{ protocol: 'udp', address, port: 53 }],
    unit,
    configured: () => (value === undefined ? undefined : { value, file: 'a.conf' }),
  })
  expect(results.flatMap(({ status, found, remedy }) => [status, found, remedy]).join(' ')).toMatch(expected)
})
