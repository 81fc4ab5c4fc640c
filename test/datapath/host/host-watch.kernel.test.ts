/** Which of the kernel's notifications count as the loss of a host change. */
import { execFileSync } from 'node:child_process'
import { afterEach, beforeAll, beforeEach, expect, it } from 'vitest'
import { HostWatch, type Wanted } from '../../../datapath/host/host-watch.ts'
import { addressLine } from '../../../datapath/host/interfaces.ts'
import { TableWriter } from '../../../datapath/host/table-writer.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { createCommands } from '../../../system/linux/command.ts'
import { interfaceIndex } from '../../../system/linux/libc.ts'
import { untilPasses } from '../../patience.ts'

const VIPS = ['10.1.0.101', '2001:db8::101']
const FILTER = (priority: number) =>
  `tc filter add dev eth0 ingress protocol ip pref ${priority} u32 match u32 0 0 classid 1:1`
const run = (command: string): string => execFileSync('sh', ['-ec', command], { encoding: 'utf8' })
const loopback = (): string[] => run('ip -o address show dev lo').replaceAll(' tentative', '').split('\n').toSorted()

let wanted: Wanted
let watch: HostWatch

beforeAll(() => {
  enterOwnNetworkNamespace()
  run('ip link set lo up; ip link add eth0 type veth peer name far0; ip link set eth0 up; ip link set far0 up')
  run(`ip address add 10.1.0.1/24 dev eth0; tc qdisc add dev eth0 clsact`)
  for (const vip of VIPS) run(`ip ${addressLine('replace', vip, 'lo')}`)
  wanted = {
    interfaces: [{ name: 'eth0', ifindex: interfaceIndex('eth0'), mac: '', address: '10.1.0.1' }],
    address: (address, device) => (device === 'lo' && VIPS.includes(address) ? 'now' : undefined),
    route: (destination) => destination === '10.99.0.1',
  }
})
beforeEach(() => {
  watch = new HostWatch(() => undefined)
  watch.want(wanted, false)
})
afterEach(() => watch.close())

const batch = (count: number, lines: string) => `for i in $(seq ${count}); do echo "${lines}"; done | ip -batch -`

// The commands block this thread, so without the socket filter they would overflow the socket.
it.each([
  ['a routing daemon', batch(2_000, 'route add 10.5.0.0/16 via 10.1.0.9\nroute del 10.5.0.0/16')],
  ['containers', batch(20, `link add c$i type veth peer name d$i${'\nlink set c$i up\nlink set c$i down'.repeat(20)}`)],
  ["another program's address on lo", 'ip address add 10.7.0.1/32 dev lo; ip address del 10.7.0.1/32 dev lo'],
  ["another program's filter", `${FILTER(7)}; tc filter del dev eth0 ingress pref 7`],
  ['a route that is no longer wanted', 'for do in add del; do ip route $do blackhole 10.99.0.2 proto 205; done'],
  ['a packet capture', 'ip link set eth0 promisc on'],
])('%s: no update is due', async (_name, command) => {
  run(command)
  expect(await watch.takeLosses()).toBeUndefined()
})

it.each([
  [`${FILTER(48_100)}; tc filter del dev eth0 ingress`, ['tc filter 48100 on eth0']],
  ['ip route add blackhole 10.99.0.1 proto 205; ip route flush proto 205', ['route to 10.99.0.1']],
  ['ip link set eth0 down; ip link set eth0 up', []],
  [batch(2_000, 'address add 10.7.0.1/32 dev lo\naddress del 10.7.0.1/32 dev lo'), []],
])('%s: an update is due', async (command, losses) => {
  run(command)
  expect(await watch.takeLosses()).toEqual(losses)
})

it("DPR's own deletion of a filter is no loss", async () => {
  watch.want(wanted, true)
  run(`${FILTER(48_101)}; tc filter del dev eth0 ingress pref 48101`)
  watch.want(wanted, false)
  expect(await watch.takeLosses()).toEqual([])
})

it('puts VIPs back in their original form without an update, also twice in a row', async () => {
  const before = loopback()
  for (let i = 0; i < 2; i++) {
    for (const vip of VIPS) run(`ip ${addressLine('delete', vip, 'lo')}`)
    watch.want(wanted, false)
  }
  expect(await watch.takeLosses()).toEqual(VIPS.map((vip) => `address ${vip} on lo`))
  await untilPasses(() => expect(loopback()).toEqual(before))
})

it.each([
  ['add table ip other; add chain ip other c; add rule ip other c accept', []],
  ['flush ruleset', ['ip dpr']],
  ['flush chain ip dpr c', ['ip dpr']],
  ['delete table ip dpr; table ip dpr { chain c { drop; }; }', ['ip dpr']],
])('nft %s loses %j', async (script, losses) => {
  const tables = new TableWriter(createCommands())
  await tables.write('plan', 'add table ip dpr; delete table ip dpr; table ip dpr { chain c { accept; }; }\n')
  const before = run('nft list table ip dpr')
  run(`nft '${script}'`)
  expect(tables.takeLosses()).toEqual(losses)
  await tables.restore()
  expect([run('nft list table ip dpr'), tables.takeLosses()]).toEqual([before, []])
})
