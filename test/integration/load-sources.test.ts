/**
 * Load source `file` in a real cluster. When the backend server writes a load far above the average, new connections
 * are redirected. When the server stops writing, the node falls back to counting flows.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { hostPaths } from '../../lab/files.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { countNames } from './nginx.ts'
import { eventually } from '../patience.ts'

const NAME = `loads${process.pid}`
const WRITE_MS = 200
const file = join(hostPaths(NAME, 'h1').work, 'load')
let lab: Lab
let value = '1'
let writing: NodeJS.Timeout | undefined

beforeAll(async () => {
  const policy = { name: 'above-average', slowStartMs: 0 }
  lab = await labUp({
    name: NAME,
    segments: 1,
    hostsPerSegment: 3,
    overrides: {
      h1: { policy, load: { source: 'file', path: file, fullAt: 100, fullAtFlows: 20 } },
      h2: { policy, load: { source: 'cpu' } },
      h3: { policy, load: { source: 'psi' } },
    },
  })
  writing = setInterval(() => writeFileSync(file, value), WRITE_MS)
})
afterAll(() => {
  clearInterval(writing)
  return labDown(NAME)
})

describe('a load value written by the server', () => {
  it('is reported by the node, while its peers report CPU and PSI load', async () => {
    const sources = async () =>
      (await Promise.all(['h1', 'h2', 'h3'].map((h) => lab.status(h)))).map((s) => s.loadSource)
    const all = await eventually('sources', sources, (now) => now.join(' ') === 'file cpu psi')
    expect(all).toHaveLength(3)
  })

  it('far above the average lowers the local limit until new connections are redirected', async () => {
    value = '5000'
    const limit = async () => (await lab.status('h1')).localLimit ?? Infinity
    await eventually('local limit of h1', limit, (flows) => flows <= 1)
    const child = lab.spawn('client', ['curl', '-sS', `http://${lab.host('h1').published[0]}/hold?ms=30000`])
    await eventually(
      'a flow',
      async () => (await lab.status('h1')).activeFlows,
      (flows) => flows >= 1,
    )
    const names = await countNames(lab, lab.host('h1').published[0]!, 20)
    expect(names['h1'] ?? 0, JSON.stringify(names)).toBeLessThanOrEqual(2)
    child.kill()
  })

  it('expires after 5 s: the node counts flows and warns until the file is updated again', async () => {
    clearInterval(writing)
    const seen = async () => {
      const { loadSource, warnings } = await lab.status('h1')
      return { loadSource, warned: warnings.some((text) => text.startsWith('load source file: ')) }
    }
    await eventually('fallback', seen, ({ loadSource, warned }) => loadSource === 'flows' && warned)
    writing = setInterval(() => writeFileSync(file, '10'), WRITE_MS)
    await eventually('recovery', seen, ({ loadSource, warned }) => loadSource === 'file' && !warned)
  })
})
