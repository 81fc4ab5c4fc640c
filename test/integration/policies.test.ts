/**
 * Runs every policy on a real cluster with nginx. Checks backend selection, data integrity in both directions, and 500
 * concurrent connections.
 */
import { writeFileSync } from 'node:fs'
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { type LabUpOptions, labDown, labUp } from '../../lab/up.ts'
import type { StatusJson } from '../../node/base/schema/control-api.ts'
import type { PolicyName } from '../../policy/types.ts'
import { DropWatch } from './drops.ts'
import { BODY_BYTES, countNames, download, getNameFrom, NGINX_SERVER, serverFile, sha256, upload } from './nginx.ts'
import { settledStatus } from './hosts.ts'
import { repeatAfterStall, unlessStalled } from './repeat-after-stall.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'

const directory = temporaryDirectory('policies')
const body = randomBytes(BODY_BYTES)
const bodyPath = join(directory, 'up')
const bodyHash = sha256(body)

beforeAll(() => writeFileSync(bodyPath, body))

/** A cluster, and which of its hosts must serve flows that arrive at h1, by policy; over both ways where there are two. */
interface Shape {
  options: LabUpOptions
  serve: Partial<Record<PolicyName, string[]>>
}

const ALL = ['h1', 'h2', 'h3', 'h4']
const shapes: Shape[] = [
  {
    options: {},
    serve: { ring: ALL, hash: ALL, router: ['h2', 'h3', 'h4'], local: ['h1'], 'above-average': ['h1'] },
  },
  {
    options: { addressing: 'ipip', segments: 1, hostsPerSegment: 2 },
    serve: { ring: ['h1', 'h2'] },
  },
]

const name = `pol${process.pid}`
let lab: Lab
let address: string

describe.each(shapes)('$options', ({ options, serve: served }) => {
  beforeAll(async () => {
    const [policy] = Object.keys(served) as PolicyName[]
    lab = await labUp({ name, policy, loadSource: 'flows', server: NGINX_SERVER, ...options })
    address = lab.host('h1').published[0]!
  })
  afterAll(() => labDown(name))

  const rows = Object.entries(served).map(([policy, serve]) => ({ policy: policy as PolicyName, serve }))
  describe.each(rows)('policy $policy', ({ policy, serve }) => suite(options, policy, serve))
})

/**
 * Sets the policy. One cluster goes through all policies: that takes less time than a cluster for each, and every change is a
 * real one.
 */
async function setPolicy(policy: PolicyName): Promise<void> {
  if ((await lab.status('h1')).policy === policy) return
  const { code, stderr } = await lab.exec('h1', ['dpr', 'policy', 'set', policy, '--force'])
  expect([code, stderr]).toEqual([0, ''])
  const policies = (): Promise<string[]> =>
    Promise.all(lab.hosts.map(async ({ name: host }) => (await lab.status(host)).policy))
  await eventually('everybody has it', policies, (all) => all.every((one) => one === policy))
}

function suite(options: LabUpOptions, policy: PolicyName, serve: readonly string[]): void {
  let drops: DropWatch
  let before: StatusJson
  beforeAll(async () => {
    await setPolicy(policy)
    drops = await DropWatch.begin(lab)
    before = await settledStatus(lab, 'h1')
  })

  it('distributes new connections as specified', () =>
    repeatAfterStall(lab, async () => {
      const count = 60
      const before = await settledStatus(lab, 'h1')
      const names = await countNames(lab, address, count)
      const { counters, drops, snapshotVersion } = await settledStatus(lab, 'h1')
      const local = counters.local - before.counters.local
      const redirected = counters.redirected - before.counters.redirected
      expect([local, redirected], JSON.stringify(drops)).toEqual([names['h1'] ?? 0, count - (names['h1'] ?? 0)])
      unlessStalled(() => {
        expect(Object.keys(names).sort()).toEqual(serve)
        if (policy !== 'ring' && policy !== 'router') return
        // Each node is within one connection of its share. Each new ring can shift that by one at either end.
        const slack = 1 + 2 * (snapshotVersion - before.snapshotVersion)
        for (const host of serve) expect(Math.abs(names[host]! - count / serve.length), host).toBeLessThanOrEqual(slack)
      })
    }))

  it('forwards by mac within a segment, and by ipip across segments or when forced', async () => {
    const modes = Object.fromEntries((await lab.peers('h1')).map((peer) => [peer.name, peer.mode]))
    const { packets } = await settledStatus(lab, 'h1')
    const forced = options.addressing === 'ipip' || lab.spec.encryption === 'all'
    expect(modes['h2']).toBe(forced ? 'ipip' : 'mac')
    if (lab.spec.segments > 1) expect(modes['h3']).toBe('ipip')
    expect(packets.mac > before.packets.mac).toBe(serve.includes('h2') && !forced)
    expect(packets.ipip > before.packets.ipip).toBe(serve.includes(forced ? 'h2' : 'h3'))
  })

  // A policy sees only the first packet of a flow, and the ring reaches every node.
  if (policy === 'ring')
    it('transfers 10 MB intact in both directions for every backend node', async () => {
      // All downloads come first, then all uploads: taking turns with a ring of even length would meet the same hosts again.
      const from = new Set(serve)
      for (let round = 0; round < 40 && from.size > 0; round++) {
        const got = await download(lab, address)
        expect(got.sha256, `from ${got.host}`).toBe(sha256(serverFile(lab, got.host, 'down')))
        from.delete(got.host)
      }
      const to = new Set(serve)
      for (let round = 0; round < 40 && to.size > 0; round++) {
        const host = await upload(lab, address, bodyPath, `up-${round}`)
        expect(sha256(serverFile(lab, host, `up-${round}`)), `to ${host}`).toBe(bodyHash)
        to.delete(host)
      }
      expect([[...from], [...to]], 'hosts that were never reached').toEqual([[], []])
    })

  it('handles 500 concurrent connections without errors', async () => {
    const url = `http://${address}/`
    const { stdout } = await lab.exec('client', ['wrk', '-t1', '-c500', '-d2', '--timeout', '10s', url])
    expect(stdout).toMatch(/requests in/)
    expect(stdout).not.toMatch(/Socket errors|Non-2xx/)
    expect(await drops.since('h1')).toEqual([])
  })

  if (policy === 'hash') {
    it('sends a client port to the same node through every entry node', () =>
      repeatAfterStall(lab, async () => {
        const ports = [20_001, 20_002, 20_003]
        const namesAt = async (vip: string): Promise<string[]> => {
          const names = []
          for (const port of ports) names.push(await getNameFrom(lab, vip, port))
          return names
        }
        const [first, second] = [await namesAt(address), await namesAt(lab.host('h2').published[0]!)]
        unlessStalled(() => expect(second).toEqual(first))
      }))
  }
}
