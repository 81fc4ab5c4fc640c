/** Resource shortages on the host. Each shortage is reported once. */
import { describe, expect, it } from 'vitest'
import { FREE_BYTES_MIN, ResourceWatch, CLEAR_AFTER_MS } from '../../../../node/daemon/watches/resources.ts'
import type { RecordedEvent } from '../../../../node/base/event-log.ts'
import { Warnings } from '../../../../node/base/warnings.ts'
import { readResources } from '../../../../node/host/linux/resources.ts'
import type { ResourceReading } from '../../../../node/host/process.ts'
import { scratchDirectory } from '../../../scratch.ts'

const CHECK_EVERY_MS = 1_000
const WELL: ResourceReading = { descriptors: { open: 50, max: 1_000 }, free: [{ path: '/s', bytes: 1e9, files: 1e6 }] }

function watch() {
  const state = { now: WELL }
  const warnings = new Warnings()
  const events: string[] = []
  const record = ({ type, why }: RecordedEvent, level = 'info') => void events.push(`${level} ${type} ${why}`)
  const note = (event: RecordedEvent) => record(event, 'warn')
  const resources = new ResourceWatch(['/s'], warnings, { note, record }, async () => state.now)
  let nowMs = 0
  const run = async (ms: number) => {
    for (const endMs = nowMs + ms; nowMs < endMs; nowMs += CHECK_EVERY_MS) await resources.tick(nowMs)
  }
  return { state, warnings, events, run }
}

describe('a shortage of', () => {
  it.each<[name: string, reading: Partial<ResourceReading>, text: RegExp]>([
    ['descriptors, near the limit', { descriptors: { open: 950, max: 1_000 } }, /^close to the limit of 1000 file descriptors: .*LimitNOFILE/u],
    ['descriptors', { descriptors: { open: 60, max: 60 } }, /^out of file descriptors: /u],
    ["descriptors, too few even to count them", { descriptors: 'none' }, /^out of file descriptors: /u],
    ['disk space', { free: [{ path: '/s', bytes: FREE_BYTES_MIN - 1, files: 9 }] }, /^less than 1 MiB is free in \/s: .* Free up disk space/u],
    ['inodes', { free: [{ path: '/s', bytes: 1e9, files: 0 }] }, /^no inodes are free in \/s: /u],
  ])('%s', async (_, reading, text) => {
    const { state, warnings, events, run } = watch()
    await run(10_000)
    state.now = { ...WELL, ...reading }
    await run(600_000)
    expect(warnings.texts).toEqual([expect.stringMatching(text)])
    // The shortage is told once, however long it lasts.
    expect(events).toEqual([`warn resources ${warnings.texts[0]}`])
    state.now = WELL
    await run(CLEAR_AFTER_MS + CHECK_EVERY_MS)
    expect(warnings.texts).toEqual([])
    expect(events.slice(1)).toEqual([expect.stringMatching(/^info resources enough .* again$/u)])
  }) // prettier-ignore

  it.each<[name: string, reading: Partial<ResourceReading>]>([
    ['nothing', {}],
    ['resources with unknown usage', { descriptors: undefined, free: [] }],
    ['inodes on a file system without an inode limit', { free: [{ path: '/s', bytes: 1e9, files: undefined }] }],
  ])('not: %s', async (_, reading) => {
    const { state, warnings, events, run } = watch()
    state.now = { ...WELL, ...reading }
    await run(60_000)
    expect([warnings.texts, events]).toEqual([[], []])
  })
})

it('a flapping shortage is reported once', async () => {
  const { state, events, run } = watch()
  for (let i = 0; i < 20; i++) {
    state.now = { ...WELL, ...(i % 2 === 0 && { descriptors: { open: 999, max: 1_000 } }) }
    await run(CHECK_EVERY_MS)
  }
  expect(events).toHaveLength(1)
})

it('is read correctly for this process', async () => {
  const dir = scratchDirectory('resources')
  const { descriptors, free } = await readResources([dir, '/nowhere'])
  expect(descriptors).toMatchObject({ open: expect.any(Number), max: expect.any(Number) })
  expect((descriptors as { open: number }).open).toBeGreaterThan(3)
  expect(free).toEqual([{ path: dir, bytes: expect.any(Number), files: expect.any(Number) }])
})
