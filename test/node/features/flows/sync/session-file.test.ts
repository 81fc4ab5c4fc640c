import { deserialize } from 'node:v8'
import { expect, it, vi } from 'vitest'
import { udpPacket } from '../../../../../lab/harness/packets.ts'
import { COUNT, fuzz } from '../../../../fuzzing.ts'
import { flowOf, pageOf, SyncBench, VIP } from './sync-bench.ts'

it.each([
  ['a crash', ['1 a confirmed']],
  ['a reboot', []],
  ['a stop', []],
  ['damage to the file', []],
])('after %s, the next daemon has the sessions %j', async (event, flows) => {
  let bytes: Buffer = Buffer.of()
  const files = {
    read: () => bytes,
    replace: async (_path: string, data: string | Uint8Array) => void (bytes = Buffer.from(data)),
    remove: async () => void (bytes = Buffer.of()),
  }
  const start = (bootId: string) => SyncBench.start({ sessionFile: { files, directory: '/run/dpr', bootId } })
  const a = await start('first')
  const packet = udpPacket({ source: '10.9.0.9', sourcePort: 1, destination: VIP, destinationPort: 80 })
  for (const ageMs of [2_500, 0]) a.datapath.core.decide(packet, 0, packet.length, true, true, a.now() - ageMs)
  a.emit('sessions', a.datapath.core.sessions.drain()!, a.now())
  await a.pass()
  if (event === 'a stop') await a.handoff.close()
  if (event === 'damage to the file') bytes = bytes.subarray(0, 40)
  vi.useRealTimers()
  const next = await start(event === 'a reboot' ? 'second' : 'first')
  expect(await next.flows()).toEqual(flows)
})

it("restores a node IP's redirected session once its dead backend node answers a path probe", async () => {
  let text = ''
  const files = {
    read: () => Buffer.from(text),
    replace: async (_path: string, data: string | Uint8Array) => void (text = String(data)),
    remove: async () => undefined,
  }
  const start = () => SyncBench.start({ sessionFile: { files, directory: '/run/dpr', bootId: 'first' } })
  const a = await start()
  Object.assign(a.view, { entryNodes: new Map([[VIP, '']]), isOwn: () => true })
  a.asks.prepare('id-b', 'pull', () => pageOf([{ ...flowOf(1, 'confirmed'), ages: { firstMs: 5_000, lastMs: 0 } }]))
  a.handoff.begin(VIP, 1)
  await a.pass(100)
  a.emit('sessions', new Uint32Array(), a.now())
  await a.pass()
  vi.useRealTimers()
  const next = await start()
  next.set('b', 'dead')
  await next.pass(1_000)
  expect(await next.flows()).toEqual([])
  next.view.hasPathReply = () => true
  await next.pass()
  expect(await next.flows()).toEqual(['1 b confirmed'])
})

/** Saves one local and one redirected session. */
async function savedSessions() {
  let text = ''
  const files = {
    read: () => Buffer.from(text),
    replace: async (_path: string, data: string | Uint8Array) => void (text = String(data)),
    remove: async () => undefined,
  }
  const start = () => SyncBench.start({ sessionFile: { files, directory: '/run/dpr', bootId: 'first' } })
  const a = await start()
  Object.assign(a.view, { entryNodes: new Map([[VIP, '']]), isOwn: () => true })
  a.asks.prepare('id-b', 'pull', () => pageOf([{ ...flowOf(1, 'confirmed'), ages: { firstMs: 5_000, lastMs: 0 } }]))
  a.handoff.begin(VIP, 1)
  await a.pass(100)
  const packet = udpPacket({ source: '10.9.0.9', sourcePort: 2, destination: VIP, destinationPort: 80 })
  for (const ageMs of [2_500, 0]) a.datapath.core.decide(packet, 0, packet.length, true, true, a.now() - ageMs)
  a.emit('sessions', a.datapath.core.sessions.drain()!, a.now())
  await a.pass()
  return { saved: Buffer.from(text, 'base64'), files, start }
}

it('keeps the field names of release 0.4.0, although they come from types in memory', async () => {
  const released = `address ages atMs bootId client clientPort destination firstMs flow format generation lastMs pages
    ports protocol redirected servicePort sinceMs state udpTimes vip word`
  const names = new Set<string>()
  JSON.stringify(deserialize((await savedSessions()).saved.subarray(32)), (name, value: unknown) => {
    names.add(name)
    return value instanceof Map ? [...value] : value
  })
  expect(released.split(/\s+/u).filter((name) => !names.has(name))).toEqual([])
})

it('a daemon starts and runs with any damaged file', { tags: 'long' }, async () => {
  const { saved, files, start } = await savedSessions()
  const parse = async (bytes: Uint8Array): Promise<boolean> => {
    await files.replace('', Buffer.from(bytes).toString('base64'))
    vi.useRealTimers()
    const next = await start()
    next.set('b', 'dead')
    next.view.hasPathReply = () => true
    await next.pass()
    const flows = await next.flows()
    await next.handoff.close()
    await next.datapath.close()
    expect(flows.join()).not.toContain('undefined')
    return flows.length === 2
  }
  // Each input starts a flow sync, which takes milliseconds.
  await fuzz({ valid: [saved], parse }, COUNT / 50)
})
