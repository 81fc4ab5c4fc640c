import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { linuxFiles } from '../../../node/host/linux/files.ts'
import { MemberIndex, MemberIndexFile } from '../../../node/state/member-index.ts'
import { temporaryDirectory } from '../../temporary.ts'

const directory = temporaryDirectory('indices')
const path = join(directory, 'indices.json')

/** Index in which a, b and c had 0, 1 and 2; b has left, and d has its place. */
function before(): MemberIndex {
  const indices = new MemberIndex(8)
  for (const id of ['a', 'b', 'c']) indices.take(id, 'boot', 1)
  indices.keepOnly(new Set(['a', 'c']))
  indices.take('d', 'boot', 1)
  return indices
}

describe('node indices from the previous daemon', () => {
  it('are kept for the remaining nodes, in any discovery order', () => {
    const next = new MemberIndex(8, before().kept())
    expect(next.take('e', 'boot', 1)).toMatchObject({ index: 3, generation: 1 })
    expect(next.take('d', 'boot', 1)).toMatchObject({ index: 1, generation: 2, firstGeneration: 2 })
    expect(next.take('a', 'boot', 1)).toMatchObject({ index: 0, generation: 1 })
  })

  it('get a new generation if the host has rebooted', () => {
    const next = new MemberIndex(8, before().kept())
    expect(next.take('c', 'another', 1)).toMatchObject({ index: 2, generation: 2, firstGeneration: 1 })
  })

  it('keep their generation if an outdated record has an earlier boot id', () => {
    const earlier = new MemberIndex(8)
    earlier.take('a', 'first', 5)
    const known = earlier.take('a', 'second', 7)
    const next = new MemberIndex(8, earlier.kept())
    for (const [boot, incarnation] of [
      ['first', 5],
      ['second', 8],
    ] as const) {
      expect(next.take('a', boot, incarnation)).toMatchObject({ ...known })
    }
    expect(next.take('a', 'third', 9)).toMatchObject({ generation: 3 })
  })

  it('stay reserved for unseen nodes until they are released', () => {
    const next = new MemberIndex(8, before().kept())
    next.take('a', 'boot', 1)
    next.keepOnly(new Set(['a']))
    expect(next.get('c')).toBeDefined()
    next.giveUp()
    next.keepOnly(new Set(['a']))
    expect(next.get('c')).toBeUndefined()
    expect(next.take('f', 'boot', 1)!.generation, 'no flow of an earlier holder follows it').toBeGreaterThan(1)
  })

  it('may have gaps', () => {
    const kept = before()
      .kept()
      .filter(({ id }) => id !== 'a')
    expect(new MemberIndex(8, kept).take('g', 'boot', 1)).toMatchObject({ index: 0 })
  })
})

describe('the index file', () => {
  it('restores the indices only within the same boot', async () => {
    await new MemberIndexFile(linuxFiles, directory, 'boot').follow(before())
    expect(new MemberIndexFile(linuxFiles, directory, 'boot').read()).toEqual(before().kept())
    expect(new MemberIndexFile(linuxFiles, directory, 'another').read()).toEqual([])
  })

  it('is written on a change, but not after a stop', async () => {
    const file = new MemberIndexFile(linuxFiles, directory, 'boot')
    const indices = before()
    await file.follow(indices)
    writeFileSync(path, 'x')
    await file.follow(indices)
    expect(readFileSync(path, 'utf8')).toBe('x')
    indices.take('h', 'boot', 1)
    await file.follow(indices)
    expect(file.read()).toHaveLength(4)
    indices.take('i', 'boot', 1)
    const writing = file.follow(indices)
    await file.remove()
    await writing
    expect(file.read(), 'also if one is being written').toEqual([])
    indices.take('j', 'boot', 1)
    await file.follow(indices)
    expect(file.read()).toEqual([])
  })

  it.each([
    ['nothing', ''],
    ['no JSON', '{'],
    ['two nodes with the same index', JSON.stringify({ version: 1, bootId: 'boot', members: twice() })],
  ])('is ignored if it contains %s', (_name, text) => {
    writeFileSync(path, text)
    expect(new MemberIndexFile(linuxFiles, directory, 'boot').read()).toEqual([])
  })
})

function twice(): object[] {
  return ['a', 'b'].map((id) => ({ id, bootId: 'boot', index: 1, generation: 1, firstGeneration: 1 }))
}
