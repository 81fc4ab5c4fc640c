/** The host's source address on an interface without an address, as Calico gives each pod. */
import { afterEach, beforeEach, expect, it } from 'vitest'
import { untilPasses } from '../../patience.ts'
import { createTestHost, DEVICE, setUpSteering, type TestHost } from './namespaces.ts'

const [VIP, ALIAS, VIP6] = ['10.77.0.101', '250.77.0.1', 'fd00:244::65']
const [POD, POD6] = ['10.244.0.5', 'fd00:244::5']

let host: TestHost
beforeEach(() => {
  host = createTestHost({ ipv6: true })
  host.run(`
    sysctl -qw net.ipv6.conf.default.accept_dad=0
    ip link add cali0 up type veth peer pod0; ip link set pod0 up
    ip route add ${POD} dev cali0 scope link; ip route add ${POD6} dev cali0`)
})
afterEach(() => host.destroy())

const start = () =>
  setUpSteering(host.program(), { device: DEVICE, interfaces: [host.eth0], vips: [VIP, ALIAS, VIP6], clamps: [] }, [
    'repair',
  ])
const sourceTo = (address: string) => /src (\S+)/u.exec(host.run(`ip route get ${address}`))![1]

it.each([
  ['with', 'ip address add 2001:db8:77::1/64 dev eth0 nodad'],
  ['without', 'true'],
])('is never a VIP or an alias address on a host %s a global IPv6 address', async (_name, setUp) => {
  host.run(setUp)
  await untilPasses(() => expect(host.run('ip -6 address show dev cali0 -tentative')).toContain('fe80:'))
  const before = [POD, POD6].map(sourceTo)
  await start()
  expect([POD, POD6].map(sourceTo)).toEqual(before)
})
