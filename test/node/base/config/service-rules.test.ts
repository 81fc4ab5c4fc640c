/** Validation of services: ports, VIPs, selectors, access lists and limits. */
import { describe, expect, it } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { problemsOf } from '../../../../node/base/errors.ts'
import { A, B, configWith, servicesFrom } from '../../state/services/fixtures.ts'

const NODE_IP = 'publishNodeAddress: true'

function problems(services: string, more?: string): string[] {
  try {
    configWith(services, more)
    return []
  } catch (error) {
    return problemsOf(error).map(({ message, remedy }) => `${message.replace(/^f:\d+:\d+: /u, '')}; ${remedy}`)
  }
}

const tcp = (keys: string): string => `{ protocol: tcp, ${keys} }`

describe('a service', () => {
  it.each([
    [tcp('port: 80'), 'tcp/80'],
    [tcp('ports: ["21", 30000 - 30100]'), 'tcp/21'],
    ['{ protocol: udp, ports: [10000-20000] }', 'udp/10000-20000'],
    [tcp(`port: 443, vips: [${B}, ${A}]`), `tcp/443@${B}`],
    [tcp('port: 443, name: shop'), 'shop'],
  ])('%s is named %s', (service, name) => {
    expect(servicesFrom(service)[0]!.name).toBe(name)
  })

  it('normalizes its access lists', () => {
    const [service] = servicesFrom(tcp('port: 80, allow: [0.0.0.0/0, "2001:DB8:0::1"], deny: [203.0.113.7]'))
    expect(service).toMatchObject({ allow: ['0.0.0.0/0', '2001:db8::1/128'], deny: ['203.0.113.7/32'] })
  })

  it.each<[name: string, services: string, more?: string]>([
    ['the same port on different VIPs', `${tcp(`port: 443, vips: [${A}]`)}, ${tcp(`port: 443, vips: [${B}]`)}`],
    ['a VIP that overrides all VIPs', `${tcp('port: 443')}, ${tcp(`port: 443, vips: [${A}]`)}`],
    ['adjacent ranges', `${tcp('ports: [100-199]')}, ${tcp('ports: [200-299]')}`],
    ['SSH as a single port of a VIP', tcp('ports: [22, 23-30]')],
    ['ephemeral ports of a VIP', tcp(`ports: [50000-51000], vips: [${A}]`), NODE_IP],
    ['a single ephemeral port of the node IP', tcp('port: 50000'), NODE_IP],
  ])('may have %s', (_name, services, more) => {
    expect(problems(services, more)).toEqual([])
  })
})

it.each<[services: string, problem: string, more?: string]>([
  [
    `${tcp('name: a, ports: [1000-2000]')}, ${tcp('ports: [80, 1500-1600]')}`,
    'ports[1] is "1500-1600", which overlaps 1000-2000 of service a;',
  ],
  [
    `${tcp('port: 1500')}, ${tcp('ports: [1000-2000]')}`,
    'services[1].ports[0] is "1000-2000", which overlaps 1500 of service tcp/1500;',
  ],
  [
    `${tcp(`name: a, port: 80, vips: [${A}, ${B}]`)}, ${tcp(`port: 80, vips: [${B}]`)}`,
    `overlaps 80 of service a at ${B};`,
  ],
  [tcp('ports: [80, 80]'), 'overlaps 80 of the same service; list each port once'],
  [`${tcp('name: a, port: 80')}, ${tcp('name: a, port: 81')}`, 'services[1].name is "a", listed twice'],
  [tcp('ports: [20-30]'), 'includes the SSH port 22'],
  [tcp('ports: [20-30]'), 'includes port 22, used by SSH', NODE_IP],
  [tcp('ports: [7000-8000]'), 'includes port 7600, used by gossip', NODE_IP],
  [tcp('ports: [30000-33000]'), 'overlaps the ephemeral ports 32768-60999', NODE_IP],
  [tcp('ports: [200-100]'), 'a range from low to high'],
  [tcp('ports: [0]'), 'use a port from 1 to 65535'],
  [tcp('ports: [1-65536]'), 'use a port from 1 to 65535'],
  [tcp('port: 80, ports: [81]'), 'but ports is set too'],
  [tcp('port: 80, vips: [10.2.0.1]'), 'outside publishedRanges'],
  [tcp('port: 80, nodes: []'), 'list at least one'],
  [tcp('port: 80, nodes: ["role = mail"]'), 'a label such as role=mail'],
  [tcp('port: 80, name: a/b'), 'use 1 to 63 letters'],
  [tcp('port: 80, affinity: client, policy: ring'), 'affinity replaces the policy'],
  [tcp('port: 80, deny: [10.0.0.1/8]'), 'without host bits: 10.0.0.0/8'],
  [tcp('port: 80, allow: [example.org]'), 'use an address or a CIDR block'],
  [tcp('ports: [100-200], check: { type: tcp }'), 'check.port is missing'],
  [tcp('port: 80'), 'use a mapping: { role: mail }', 'labels: [role=mail]'],
  [tcp('port: 80'), "in the label's key", 'labels: { "a=b": c }'],
])('%s is refused: %s', (services, problem, more) => {
  expect(problems(services, more)).toEqual([expect.stringContaining(problem)])
})

it('NAT mode refuses the keys that it does not support', () => {
  expect(problems(tcp('port: 80, nodes: [h1]'), 'addressing: nat')).toContainEqual(
    expect.stringContaining('nodes is ["h1"], but addressing nat does not support this key'),
  )
})

it('limits the combinations of VIPs and ports', () => {
  const vips = Array.from({ length: 256 }, (_, n) => `"2001:db8::1:${n}"`).join()
  const withPorts = (length: number) =>
    tcp(`vips: [${vips}], ports: [${Array.from({ length }, (_, n) => 100 + n).join()}]`)
  expect(problems(withPorts(32))).toEqual([])
  expect(problems(withPorts(33))).toEqual([expect.stringContaining('the limit is 8192')])
})

it.each([
  ['encryption: all\nwireguard: { device: lo }', '10.1.0.1', 'reserved by the kernel'],
  [NODE_IP, '240.1.0.1', 'which node-IP mode uses for alias addresses'],
])('refuses %j with node IP %s, because the daemon could not start', (more, address, problem) => {
  const text = `name: h1\nnodeAddress: ${address}\npublishedRanges: [10.2.0.0/24]\nservices: [${tcp('port: 80')}]\n${more}`
  const parse = () => parseConfig(text, 'f')
  expect(parse).toThrow(
    expect.objectContaining({ problems: [expect.objectContaining({ message: expect.stringContaining(problem) })] }),
  )
})

it('all services can share one YAML anchor', () => {
  const others = Array.from({ length: 1_023 }, (_, n) => tcp(`port: ${n + 2}, check: *check`))
  expect(problems([tcp('port: 1, check: &check { type: tcp }'), ...others].join())).toEqual([])
})
