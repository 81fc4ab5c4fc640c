/** Which network changes trigger an rtnetlink notification to the daemon, and which are filtered out. */
import { execFileSync } from 'node:child_process'
import { setImmediate as turn } from 'node:timers/promises'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { LinkTable } from '../../../system/linux/links.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'

const table = new LinkTable()
const run = (command: string): void => void execFileSync('sh', ['-c', command])

beforeAll(() => {
  enterOwnNetworkNamespace()
  run('ip link set lo up; ip link add eth0 type veth peer name far0; ip link set eth0 up; ip link set far0 up')
  run('ip address add 10.1.0.1/24 dev eth0')
  table.open()
  table.changed()
})
afterAll(() => table.close())

it.each([
  ['an address is added', 'ip address add 10.1.0.101/32 dev lo', true],
  ['a qdisc is added', 'tc qdisc add dev eth0 clsact', true],
  ['a filter is added', 'tc filter add dev eth0 ingress protocol ip pref 7 u32 match u32 0 0 classid 1:1', true],
  [
    'another program adds routes',
    'ip route add 10.5.0.0/16 via 10.1.0.9; ip -6 route add 2001:db8:5::/48 dev eth0',
    false,
  ],
  ['nothing happens', 'true', false],
])('%s', (_name, command, isChange) => {
  run(command)
  expect(table.changed()).toBe(isChange)
  expect(table.changed()).toBe(false)
})

it('calls the listener once until the notifications are read, also after an overflow', async () => {
  let calls = 0
  table.onChange(() => calls++)
  for (const [i, count] of [2, 2_000, 2].entries()) {
    run(`yes 'address replace 10.1.0.102/32 dev lo' | head -${count} | ip -batch -`)
    for (let turns = 0; turns < 3; turns++) await turn()
    expect(calls).toBe(i + 1)
    while (table.changed());
  }
})
