/** DPR's nftables tables are written only if they differ or another program may have changed them. */
import { beforeEach, expect, it } from 'vitest'
import { TableWriter } from '../../../datapath/host/table-writer.ts'

let generation: number | undefined
/** Number of changes that others make while our table is being written. */
let meanwhile: number
let isBroken = false
let written: string[]
let tables: TableWriter

beforeEach(() => {
  ;[generation, meanwhile, written] = [7, 0, []]
  const run = async (_tool: string, _args: readonly string[], input = ''): Promise<string> => {
    written.push(input)
    if (isBroken) throw new Error('no')
    if (generation !== undefined) generation += 1 + meanwhile
    return ''
  }
  tables = new TableWriter({ run }, () => generation)
})

it('writes an unchanged script only once per purpose', async () => {
  for (let i = 0; i < 3; i++) {
    await tables.write('plan', 'A')
    await tables.write('other', 'B')
  }
  expect(written).toEqual(['A', 'B'])
  await tables.write('plan', 'C')
  await tables.write('other', 'B')
  expect(written).toEqual(['A', 'B', 'C'])
})

it("rewrites everything after another program's change", async () => {
  await tables.write('plan', 'A')
  await tables.write('other', 'B')
  generation!++
  await tables.write('other', 'B')
  await tables.write('plan', 'A')
  expect(written).toEqual(['A', 'B', 'B', 'A'])
})

it("detects another program's change during a write", async () => {
  meanwhile = 1
  await tables.write('plan', 'A')
  meanwhile = 0
  await tables.write('plan', 'A')
  await tables.write('plan', 'A')
  expect(written).toEqual(['A', 'A'])
})

it('rewrites after a failed write', async () => {
  await tables.write('plan', 'A')
  isBroken = true
  await expect(tables.write('plan', 'B')).rejects.toThrow('no')
  isBroken = false
  await tables.write('plan', 'A')
  expect(written).toEqual(['A', 'B', 'A'])
})

it('a forced write includes its preceding commands', async () => {
  await tables.write('plan', 'A')
  await tables.write('plan', 'A', { before: 'delete; ', recreate: true })
  await tables.write('plan', 'A', { before: 'flush; ' })
  expect(written).toEqual(['A', 'delete; A'])
})

it('always writes if the kernel reports no generation', async () => {
  generation = undefined
  await tables.write('plan', 'A')
  await tables.write('plan', 'A')
  expect(written).toEqual(['A', 'A'])
})

it('the 32-bit generation wraps around to 1', async () => {
  generation = 0xffff_ffff
  const run = async (): Promise<string> => {
    generation = 1
    written.push('')
    return ''
  }
  tables = new TableWriter({ run }, () => generation)
  await tables.write('plan', 'A')
  await tables.write('plan', 'A')
  expect(written).toHaveLength(1)
})
