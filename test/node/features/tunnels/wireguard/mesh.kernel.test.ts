/** One end of the WireGuard mesh, with a real device, a confined wg(8) and a peer that never responds. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { createCommands, systemPath } from '../../../../../system/linux/command.ts'
import { openWireguard, readWireguard, setPeers } from '../../../../../datapath/host/wireguard.ts'
import { ownDevices } from '../../../../../datapath/linux/own-devices.ts'
import { createLogger } from '../../../../../node/base/log.ts'
import { Warnings } from '../../../../../node/base/warnings.ts'
import { createWireguardKey } from '../../../../../node/features/tunnels/wireguard/key-file.ts'
import { WireguardMesh } from '../../../../../node/features/tunnels/wireguard/mesh.ts'
import { enterOwnNetworkNamespace } from '../../../../../lab/harness/own-namespace.ts'
import { untilPasses } from '../../../../patience.ts'
import { memberOf } from '../../../members.ts'
import { writeConfinedWg } from './confined-wg.ts'

const MTU = 1_500
/** Device of this test run: sockets of wireguard-go are named after devices, in all namespaces. */
const device = `m${process.pid}`
const warnings = new Warnings()
const directories = [0, 1].map(() => mkdtempSync(join(tmpdir(), 'dpr-mesh-'))) as [string, string]
const commands = createCommands(`${directories[1]}:${systemPath()}`)
const { privateKey, publicKey } = await createWireguardKey(directories[1])
const members = [memberOf('h2', { accepts: ['10.1.0.101'], encryption: { scope: 'all', publicKey, port: 51_820 } })]
let nowMs = 0
let mesh: WireguardMesh

beforeAll(async () => {
  writeConfinedWg(directories[1])
  enterOwnNetworkNamespace()
  const [stateDirectory] = directories
  mesh = new WireguardMesh({
    config: { encryption: 'all', stateDirectory, wireguard: { device, port: 51_820 } },
    isNewNode: true,
    log: createLogger({ level: 'error', format: 'json' }),
    warnings,
    note: () => undefined,
    scope: 'all',
    key: await createWireguardKey(stateDirectory),
    commands,
    now: () => nowMs,
  })
  await mesh.open(MTU)
  await mesh.addPeers(members)
})

afterAll(async () => {
  await mesh.stop()
  await commands.run('ip', ['link', 'del', 'dev', device])
  for (const directory of directories) rmSync(directory, { recursive: true })
})

/** Ticks the mesh as the daemon does, again and again, until `look` finds what it expects. */
async function ticking(look: () => Promise<void>): Promise<void> {
  await untilPasses(async () => {
    mesh.tick({ members: () => members, version: 1, mtu: MTU })
    await look()
  })
}

it('re-adds and reports the peer of a live member if no handshake succeeds', async () => {
  const keepalive = () => commands.run('wg', ['show', device, 'persistent-keepalive'])
  await commands.run('wg', ['set', device, 'peer', publicKey, 'persistent-keepalive', '25'])
  const mark = await keepalive()
  await ticking(async () => expect(mesh.status().peers).toBe(1))
  expect(warnings.texts).toEqual([])
  expect(await keepalive(), 'it has no reason yet').toBe(mark)

  nowMs += 60_000
  await ticking(async () => expect(await keepalive()).toBe(`${publicKey}\toff\n`))
  expect(warnings.texts).toEqual([expect.stringContaining('no WireGuard handshake with h2: ')])
})

it('leaves peers unchanged after a clock step, because only missing handshakes count', async () => {
  const far = `${device}f`
  await openWireguard(commands, far, { privateKey, publicKey, port: 51_821, mtu: 1_400 })
  onTestFinished(async () => void (await commands.run('ip', ['link', 'del', 'dev', far])))
  await commands.run('ip', ['link', 'set', 'dev', 'lo', 'up'])
  await setPeers(commands, far, {
    gone: [],
    wanted: [{ publicKey: mesh.publicKey, address: '127.0.0.1', endpoint: '127.0.0.1:51820' }],
  })
  const towards = ['peer', publicKey, 'endpoint', '127.0.0.1:51821', 'persistent-keepalive', '1']
  await commands.run('wg', ['set', device, ...towards])
  const handshakeAt = async () => (await readWireguard(commands, device)).peers.get(publicKey)!.handshakeAt
  await untilPasses(async () => expect(await handshakeAt()).toBeGreaterThan(0))

  const { now } = Date
  Date.now = () => now() + 86_400_000
  onTestFinished(() => void (Date.now = now))
  nowMs += 60_000
  // The warning is left from the test before.
  expect(warnings.texts).toHaveLength(1)
  await ticking(async () => expect(warnings.texts).toEqual([]))
  expect(await commands.run('wg', ['show', device, 'persistent-keepalive'])).toBe(`${publicKey}\t1\n`)
})

it('has its tc filters restored with the other devices', async () => {
  const filters = () => commands.run('tc', ['filter', 'show', 'dev', device, 'ingress'])
  expect(await filters()).toContain('dpr-inlet')
  await commands.run('tc', ['qdisc', 'del', 'dev', device, 'clsact'])
  await ownDevices.restore(commands)
  expect(await filters()).toContain('dpr-inlet')
})

it('rotates its key on request', async () => {
  const { before, publicKey: after } = await mesh.rotate(() => undefined)
  expect(after).not.toBe(before)
  expect(await commands.run('wg', ['show', device, 'public-key'])).toBe(`${after}\n`)
})
