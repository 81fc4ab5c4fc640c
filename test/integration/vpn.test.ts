/** Node-IP mode on a VPN, with wireguard-go unless the kernel has WireGuard. The stock kernels run the same checks. */
import { closeSync, existsSync, openSync, readFileSync } from 'node:fs'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { labDown, labUp } from '../../lab/up.ts'
import { Stage } from '../stock-kernels/guest/stage.ts'
import { enter } from '../stock-kernels/guest/traffic.ts'
import { VPN_CHECKS } from '../stock-kernels/guest/vpn.ts'
import { hostState, sh, startNode, writeConfig } from './hosts.ts'

const NAME = `vpn${process.pid}`
const ownNamespace = openSync('/proc/thread-self/ns/net', 'r')
let stage: Stage

beforeAll(async () => {
  const lab = await labUp({
    name: NAME,
    segments: 1,
    hostsPerSegment: 2,
    family: 'both',
    daemons: false,
    servers: false,
  })
  stage = await Stage.of(lab)
})
afterAll(async () => {
  enter(`/proc/self/fd/${ownNamespace}`)
  closeSync(ownNamespace)
  await labDown(NAME)
})

it.for(VPN_CHECKS)('$name', async ({ run }, { onTestFailed }) => {
  onTestFailed(() => console.error(stage.newLogs()))
  stage.newLogs()
  await run(stage)
})

it('init takes both node IPs from the VPN, and does not encrypt twice', async () => {
  const dir = `${stage.lab.paths('h1').state}/init`
  await sh(stage.lab, 'h1', `dpr init --dir ${dir} --node-address 100.64.0.1`)
  const text = readFileSync(`${dir}/config.yaml`, 'utf8')
  for (const line of [/^nodeAddressIpv6: "?fd7a:115c:a1e0::1/mu, /^encryption: none/mu, /^publishNodeAddress: true/mu])
    expect(text).toMatch(line)
})

it('init, doctor and a new daemon refuse a VIP on the VPN, and change nothing', async () => {
  const { lab } = stage
  const { state } = lab.paths('h1')
  const before = await hostState(lab, 'h1')
  const refusal = /no Ethernet header, so it cannot serve VIPs/u
  await expect(
    sh(lab, 'h1', `dpr init --dir ${state}/vip --node-address 100.64.0.1 --published 100.64.0.100`),
  ).rejects.toThrow(refusal)
  expect(existsSync(`${state}/vip`)).toBe(false)
  const vip = { published: ['100.64.0.100'], publishedRanges: ['100.64.0.100/32'], attachments: [] }
  const config = writeConfig(lab, 'h1', `${state}/vip.yaml`, { ...vip, stateDirectory: `${state}/new` })
  expect(await lab.exec('h1', ['dpr', 'doctor', '--config', config])).toMatchObject({
    code: 47,
    stdout: expect.stringMatching(refusal) as string,
  })
  const daemon = startNode(lab, 'h1', { config })
  expect(await daemon.ended).toEqual({ code: 6, signal: null })
  expect(await hostState(lab, 'h1')).toEqual(before)
})
