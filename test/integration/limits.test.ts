/**
 * The size limits of docs/limitations.md with real daemons: each works at its limit, and input past it is refused with
 * a message that names the limit. Unit tests count how the work grows.
 */
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { text } from 'node:stream/consumers'
import { describe, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { powerOff } from '../../lab/power.ts'
import { SERVICE_PORT, type LabSpecOptions } from '../../lab/spec.ts'
import { labUp } from '../../lab/up.ts'
import { NODE_VIPS_MAX } from '../../node/base/config/keys.ts'
import { PREFIXES_MAX as LIST_MAX } from '../../node/base/config/service-keys.ts'
import { PREFIXES_MAX } from '../../node/base/config/service-rules.ts'
import type { BansJson } from '../../node/base/schema/ban-api.ts'
import type { FlowsJson, TraceJson } from '../../node/base/schema/flow-api.ts'
import { BANS_MAX } from '../../node/features/access/ban-list.ts'
import { controlGet, controlPost } from '../../node/interfaces/api/control-client.ts'
import { eventually, untilPasses } from '../patience.ts'
import { sh, untilConverged, untilStatus, writeConfig } from './hosts.ts'

const WAIT_MS = 300_000
const WEB = { protocol: 'tcp', port: SERVICE_PORT }

const times = <Item>(length: number, item: (i: number) => Item): Item[] => Array.from({ length }, (_, i) => item(i))
const clientOf = (i: number): string => (i % 2 === 0 ? `2001:db8:bad::${i}` : `100.64.${i >> 8}.${i & 255}`)

let lab: Lab

async function up(options: LabSpecOptions): Promise<void> {
  const usual = { name: `limits${process.pid}`, segments: 1, family: 'both', gossipPreset: 'wan' } as const
  lab = await labUp({ ...usual, readyTimeoutMs: WAIT_MS, ...options })
  onTestFinished(() => lab.down())
}

const get = <T>(host: string, path: string) => controlGet<T>(lab.paths(host).socket, path, WAIT_MS)
const post = (host: string, path: string, body = {}) => controlPost(lab.paths(host).socket, path, body, WAIT_MS)

function reload(host: string, changes: Record<string, unknown>): Promise<unknown> {
  writeConfig(lab, host, lab.paths(host).config, changes)
  return post(host, '/v1/reload')
}

const refusal = (limit: string) => ({ problems: [{ message: expect.stringContaining(limit) as string }] })

async function untilDropped(host: string, client: string, port: number, reason: string): Promise<void> {
  const query = new URLSearchParams({ client: `${client}:999`, published: `10.1.0.101:${port}` })
  const trace = () => get<TraceJson>(host, `/v1/trace?${query.toString()}`)
  await eventually(`the verdict for ${client}`, trace, ({ opening }) => opening?.reason === reason)
}

/** Runs a script until the lab ends, and waits for its first output. */
async function runScript(node: string, script: string): Promise<void> {
  const child = lab.spawn(node, [process.execPath, '-e', script], ['ignore', 'pipe', 'inherit'])
  const [output] = await Promise.race([once(child.stdout!, 'data'), once(child, 'exit')])
  expect(String(output)).toBe('ready\n')
}

describe('size limits', { tags: 'long' }, () => {
  it('256 VIPs of both families move in a drain, a failback and a power loss', async () => {
    const vipOf = (i: number): string => (i % 2 === 0 ? `2001:db8:0:1::1:${i + 1}` : `10.1.0.${101 + (i >> 1)}`)
    const vips = times(NODE_VIPS_MAX, vipOf)
    const publishedRanges = ['10.1.0.96/27', '10.1.0.128/26', '10.1.0.192/27', '10.1.0.224/28', '2001:db8:0:1::1:0/112']
    const overrides = { h1: { publishedRanges, published: vips }, h2: { publishedRanges, published: [] } }
    await up({ daemons: false, overrides })
    for (const { name } of lab.hosts) await lab.startDaemon(name)
    const untilServedBy = async (host: string): Promise<void> => {
      await untilStatus(lab, host, ({ announces }) => announces.length === vips.length)
      expect(await lab.waitAnswers(vips, WAIT_MS)).toBeUndefined()
    }
    await untilServedBy('h1')
    await untilConverged(lab, ['h1', 'h2'])
    await post('h1', '/v1/drain')
    await untilServedBy('h2')
    await post('h1', '/v1/undrain')
    await untilServedBy('h1')
    await expect(reload('h1', { published: times(vips.length + 1, vipOf) })).rejects.toMatchObject({
      problems: expect.arrayContaining([expect.objectContaining({ remedy: expect.stringContaining('at most 256') })]),
    })
    await powerOff(lab, 'h1')
    await untilServedBy('h2')
  })

  it('10,000 bans survive a crash, and reach a peer that was away', async () => {
    await up({})
    await lab.terminateDaemon('h2')
    const ban = (blocks: string[]) => post('h1', '/v1/ban', { blocks })
    const blocks = times(BANS_MAX, clientOf)
    for (let i = 1_000; i < BANS_MAX; i += 1_000) await ban(blocks.slice(i, i + 1_000))
    for (const block of blocks.slice(0, 1_000)) await ban([block])
    await lab.killDaemon('h1')
    for (const host of ['h1', 'h2']) {
      await lab.startDaemon(host)
      await untilPasses(async () => expect((await get<BansJson>(host, '/v1/bans')).bans).toHaveLength(BANS_MAX))
      await untilDropped(host, clientOf(999), SERVICE_PORT, 'banned')
    }
    await expect(ban(['192.0.2.1'])).rejects.toThrow('the limit is 10000')
    await expect(ban(times(100 * BANS_MAX, () => '192.0.2.1'))).rejects.toThrow('the limit is 1048576 bytes')
  })

  it('a reload puts 16,384 list entries in force, and keeps them if the next file has more', async () => {
    await up({ hostsPerSegment: 1 })
    const services = times(PREFIXES_MAX / LIST_MAX, (list) => ({
      protocol: 'tcp',
      port: 1_000 + list,
      deny: times(LIST_MAX, (i) => `100.${64 + list}.${i >> 7}.${2 * (i & 127)}`),
    }))
    await reload('h1', { services })
    await untilDropped('h1', '100.79.7.254', 1_015, 'denied')
    const more = [...services, { ...WEB, deny: ['192.0.2.1'] }]
    await expect(reload('h1', { services: more })).rejects.toMatchObject(refusal('the limit is 16384'))
    await untilDropped('h1', '100.79.7.254', 1_015, 'denied')
    expect(readFileSync(lab.paths('h1').daemonLog, 'utf8')).not.toContain('host-update-failed')
  })

  it('dpr flows lists 50,000 flows', async () => {
    const [processes, each] = [5, 10_000]
    const ports = times(processes, (i) => 81 + i)
    await up({ hostsPerSegment: 1, overrides: { h1: { services: [WEB, { protocol: 'tcp', ports }] } } })
    for (const port of ports) {
      await runScript(
        'h1',
        `net.createServer((s) => s.on('error', () => {})).listen(${port}, () => console.log('ready'))`,
      )
    }
    for (const port of ports) {
      const next = `left === 0 ? console.log('ready') : net.connect(${port}, '10.1.0.101', () => open(left - 1))`
      await runScript('client', `const open = (left) => ${next}; open(${each})`)
    }
    const args = ['dpr', 'flows', '--client', '10.9.0.9', '--state', 'established', '--json', '--limit', '1000000']
    await untilPasses(async () => {
      const { flows } = JSON.parse(await text(lab.spawn('h1', args).stdout!)) as FlowsJson
      const held = flows.filter(({ published }) => !published.endsWith(`:${SERVICE_PORT}`))
      expect(new Set(held.map(({ client, published }) => client + published)).size).toBe(processes * each)
    })
    expect(await sh(lab, 'h1', 'dpr flows --sort client --limit 10000 | grep -c ^tcp')).toBe('10000\n')
    await expect(sh(lab, 'h1', 'dpr flows --limit 10001')).rejects.toThrow('at most 10000')
  })

  it('12 nodes converge, and the VIPs of one fail over', async () => {
    await up({ hostsPerSegment: 12 })
    await powerOff(lab, 'h5')
    const { published, published6 } = lab.host('h5')
    expect(await lab.waitAnswers([...published, ...published6], WAIT_MS)).toBeUndefined()
  })
})
