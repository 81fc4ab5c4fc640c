/** The nftables copy of the access lists beside a real daemon, and after that daemon has died. */
import { once } from 'node:events'
import { dirname, join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS, SERVICE_PORT, urlOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { sh } from './hosts.ts'

const NAME = uniqueName()
const EXCLUDED = '10.9.0.10'
let lab: Lab

beforeAll(async () => {
  const overrides = { h1: { services: [{ protocol: 'tcp', port: SERVICE_PORT, allow: [CLIENT_ADDRESS] }] } }
  lab = await labUp({ name: NAME, network: 'provider', segments: 1, hostsPerSegment: 1, datapath: 'bpf', overrides })
  await sh(lab, 'client', `ip address add ${EXCLUDED}/24 dev eth0`)
})
afterAll(() => labDown(NAME))

/** A client counts as dropped once it has retransmitted its SYN twice. */
async function isServed(client: string): Promise<boolean> {
  const child = lab.spawn(
    'client',
    ['curl', '-sf', '--interface', client, urlOf(lab.host('h1').published[0]!)],
    'ignore',
  )
  const exited = once(child, 'exit')
  const sockets = () => sh(lab, 'client', 'ss -Htni state syn-sent')
  await eventually('a verdict', sockets, (text) => child.exitCode !== null || /retrans:\d+\/[2-9]/u.test(text))
  child.kill()
  return (await exited)[0] === 0
}

it('the daemon replaces an outdated table that a saved ruleset restores', { tags: 'long' }, async () => {
  const { config } = lab.paths('h1')
  const untilListed = (address: string) =>
    eventually(
      `${address} in the table`,
      () => sh(lab, 'h1', 'nft list table inet dpr_access'),
      (text) => text.includes(address),
    )
  const saved = await untilListed(CLIENT_ADDRESS)
  await sh(lab, 'h1', `sed -i s,${CLIENT_ADDRESS},10.9.0.8/31, ${config}; dpr node reload`)
  await untilListed('10.9.0.8/31')
  await sh(lab, 'h1', `echo 'delete table inet dpr_access; ${saved}' | nft -f -`)
  await untilListed('10.9.0.8/31')
})

it("only a flag lifts a dead daemon's lists, and a failed start restores them", { tags: 'long' }, async () => {
  await lab.killDaemon('h1')
  expect(await sh(lab, 'h1', 'dpr node open')).toContain('lists stay in force')
  expect([await isServed(CLIENT_ADDRESS), await isServed(EXCLUDED)]).toEqual([true, false])
  const output = await sh(lab, 'h1', 'dpr node open --lift-access-lists')
  expect(await isServed(EXCLUDED)).toBe(true)
  expect(output).toContain('all clients can reach')
  const { config } = lab.paths('h1')
  expect(await sh(lab, 'h1', `sed -i s/allow/alow/ ${config}; ! dpr node start --config ${config} 2>&1`)).toContain(
    'lists stay in force',
  )
  expect([await isServed(CLIENT_ADDRESS), await isServed(EXCLUDED)]).toEqual([true, false])
})

it('a stop removes the datapath only if nftables has the lists', { tags: 'long' }, async () => {
  const script = join(dirname(lab.paths('h1').socket), 'access.nft')
  await sh(lab, 'h1', `cp ${script} ${script}.good; echo invalid >${script}; nft delete table inet dpr_access`)
  expect(await sh(lab, 'h1', '! dpr node stop --no-drain 2>&1')).toContain('E_LISTS_NOT_HELD')
  expect([await isServed(CLIENT_ADDRESS), await isServed(EXCLUDED)]).toEqual([true, false])
  expect(await sh(lab, 'h1', `mv ${script}.good ${script}; dpr node stop --no-drain`)).toContain('lists stay in force')
  expect(await sh(lab, 'h1', 'nft list tables')).toBe('table inet dpr_access\n')
  expect([await isServed(CLIENT_ADDRESS), await isServed(EXCLUDED)]).toEqual([true, false])
  expect(await sh(lab, 'h1', 'dpr node stop --lift-access-lists')).toContain('all clients can reach')
  expect(await isServed(EXCLUDED)).toBe(true)
})
