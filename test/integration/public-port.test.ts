/** A VIP owner's public switch port fails and keeps its carrier. test/world/vip-fitness.test.ts checks the delays. */
import { afterAll, beforeAll, expect, test } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { sh, untilConverged } from './hosts.ts'
import { getNameFrom } from './nginx.ts'

const HOSTS = ['h1', 'h2']
const VIPS = ['10.1.0.101', '2001:db8:0:1::101']
const name = uniqueName()
let lab: Lab

const sections = (n: number) => ({
  services: [{ protocol: 'tcp', port: 80 }],
  nodeAddress: `10.2.0.${n}`,
  gossip: { seeds: [`10.2.0.${3 - n}`], preset: 'wan' },
  published: n === 1 ? VIPS : [],
  attachments: [{ interface: 'eth0' }, { interface: 'eth1' }],
})

beforeAll(async () => {
  const overrides = { h1: sections(1), h2: sections(2) }
  lab = await labUp({
    name,
    segments: 1,
    hostsPerSegment: 2,
    family: 'both',
    servers: false,
    daemons: false,
    overrides,
  })
  await sh(lab, 'h1', `ip link add eth1 type veth peer name eth1 netns ${lab.namespace('h2')}`)
  for (const host of HOSTS) {
    await sh(lab, host, `ip address add 10.2.0.${host[1]}/24 dev eth1; ip link set eth1 up`)
    lab.spawn(host, [process.execPath, '-e', `http.createServer((_, response) => response.end('${host}')).listen(80)`])
  }
  for (const host of HOSTS) await lab.startDaemon(host)
  await untilConverged(lab, HOSTS)
})
afterAll(() => labDown(name))

function untilOwner(host: string): Promise<unknown> {
  const claims = async () => (await lab.peers('h2')).find((peer) => peer.name === host)!.announces
  return eventually(`the claims of ${host}`, claims, ({ length }) => length === VIPS.length)
}

test('both families move to the other node, and return after the repair', async () => {
  await untilOwner('h1')
  await sh(lab, 'switch', 'ip link set h1 nomaster')
  await untilOwner('h2')
  for (const vip of [...VIPS, ...VIPS]) expect(await getNameFrom(lab, vip, 0)).toBe('h2')
  expect((await lab.status('h1')).conditions?.map(({ code }) => code)).toContain('router-unreachable')

  await sh(lab, 'switch', 'ip link set h1 master br-a')
  await untilOwner('h1')
  for (const vip of VIPS) expect(await getNameFrom(lab, vip, 0)).toBeOneOf(HOSTS)
})
