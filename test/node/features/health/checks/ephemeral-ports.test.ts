import { expect, it } from 'vitest'
import { ephemeralPortConflicts } from '../../../../../node/features/health/checks/ephemeral-ports.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'

it.each<[string, string, string, string[] | undefined, string[]]>([
  ['the default ports', '32768\t60999\n', '\n', undefined, []],
  ['a widened range', '1024\t65535\n', '\n', undefined, ['30000-30100']],
  [
    'other reserved ports, which the remedy keeps',
    '1024\t65535\n',
    '8080,30000-30099\n',
    undefined,
    ['8080,30000-30100'],
  ],
  ['reserved ports', '1024\t65535\n', '8080,29000-31000\n', undefined, []],
  ['a service on VIPs only', '1024\t65535\n', '\n', ['10.1.0.101'], []],
  ['an unreadable setting', '', '', undefined, []],
])('ephemeral ports: %s', (_name, range, reserved, vips, remedies) => {
  const services = [{ name: 'ftp', protocol: 'tcp' as const, ports: [21, '30000-30100'], ...(vips && { vips }) }]
  const read = (name: string) => (name === 'ip_local_port_range' ? range : reserved)
  const found = ephemeralPortConflicts({ publishNodeAddress: true }, serviceTableOf({ services }), read)
  expect(found.map(({ remedy }) => /reserved_ports=(\S+)/u.exec(remedy)?.[1])).toEqual(remedies)
})
