/** Validation of the health check keys for other ports, UDP and programs. */
import { expect, test } from 'vitest'
import { refusals, withLine } from './config-fixtures.ts'

test.each<[name: string, protocol: string, keys: string, error: RegExp]>([
  ['port 0', 'tcp', 'type: tcp, port: 0', /port is 0; use an integer from 1 to 65535$/u],
  ['a UDP check of a TCP service', 'tcp', 'type: udp, send: a', /service uses TCP; .* to a UDP port/u],
  ['no request', 'udp', 'type: udp', /send is missing; set send or sendHex/u],
  ['an empty request', 'udp', 'type: udp, send: ""', /send is invalid; use text of 1 to 1400 bytes/u],
  ['too much text', 'udp', `type: udp, send: ${'é'.repeat(701)}`, /use text of 1 to 1400 bytes/u],
  ['too much hex', 'udp', `type: udp, sendHex: ${'ab'.repeat(1_401)}`, /use 1 to 1400 pairs/u],
  ['half a byte', 'udp', 'type: udp, sendHex: abc', /sendHex is invalid; use 1 to 1400 pairs/u],
  ['two requests', 'udp', 'type: udp, send: a, sendHex: ff', /but send is set too/u],
  ['two responses', 'udp', 'type: udp, send: a, expect: a, expectHex: ff', /but expect is set too/u],
  ['expect in a web check', 'tcp', 'type: web, expect: a', /does not use this key; remove it, or use type .*udp/u],
  ['no command', 'udp', 'type: program', /command is missing; set command/u],
  ['a relative command', 'tcp', 'type: program, command: check', /use the absolute path/u],
  ['a command line', 'tcp', 'type: program, command: /bin/check -v', /list its arguments in args$/u],
  ['NUL in an argument', 'tcp', String.raw`type: program, command: /a, args: ["\0"]`, /without NUL/u],
  ['33 arguments', 'tcp', `type: program, command: /a, args: [${'a,'.repeat(33)}]`, /at most 32 arguments$/u],
  ['a command in a web check', 'tcp', 'type: web, command: /a', /or use type program$/u],
])('rejects %s', (_name, protocol, keys, error) => {
  const text = withLine(`services: [{ protocol: ${protocol}, port: 53, check: { ${keys} } }]`)
  expect(refusals(text)).toEqual([expect.stringMatching(error)])
})
