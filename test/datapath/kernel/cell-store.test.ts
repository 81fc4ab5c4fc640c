/** Compares the cell allocator with a model that records the owner of every cell. */
import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { CellStore } from '../../../datapath/kernel/state/cell-store.ts'
import { CELL } from '../../../datapath/kernel/state/layout.ts'

const CAPACITY = 20
/** The parts do not all fit at once. Each is filled with its own byte, and ends inside its last cell. */
const PARTS = [1, 1, 2, 2, 3, 4, 5, 7].map((cells, i) => new Uint8Array(cells * CELL.bytes - 1).fill(i + 1))
const [RESERVED, INHERITED] = [{}, {}]

class Model {
  readonly owners: (object | undefined)[]
  /** Lists a part once for each user. */
  readonly used: object[] = [RESERVED]

  constructor(inheritedEnd: number) {
    this.owners = Array.from({ length: CAPACITY }, (_, cell) => (cell < inheritedEnd ? INHERITED : undefined))
    this.owners[0] = RESERVED
  }

  /** Allocates by first fit. */
  retain(part: Uint8Array): number {
    const { owners } = this
    const cells = Math.ceil(part.length / CELL.bytes)
    const fits = (at: number) => at + cells <= CAPACITY && owners.slice(at, at + cells).every((owner) => !owner)
    const at = owners.includes(part) ? owners.indexOf(part) : owners.findIndex((_, cell) => fits(cell))
    if (at < 0) return 0
    owners.fill(part, at, at + cells)
    this.used.push(part)
    return at
  }

  release(part: Uint8Array): void {
    this.used.splice(this.used.indexOf(part), 1)
  }

  commit(): boolean {
    const unused = this.owners.flatMap((owner, cell) => (owner && !this.used.includes(owner) ? cell : []))
    for (const cell of unused) this.owners[cell] = undefined
    return unused.length > 0
  }

  get end(): number {
    return this.owners.findLastIndex((owner) => owner && this.used.includes(owner)) + 1
  }
}

it('allocates like the model, writes a part once, and overwrites no part before the commit that frees it', async () => {
  const step = fc.tuple(fc.constantFrom('retain', 'release', 'release', 'commit'), fc.nat(PARTS.length - 1))
  const steps = fc.array(step, { minLength: 50, maxLength: 100 })
  const property = fc.property(fc.nat(CAPACITY + 1), steps, (inheritedEnd, actions) => {
    const bytes = Buffer.alloc(CAPACITY * CELL.bytes)
    const [store, model] = [new CellStore(bytes, CAPACITY, inheritedEnd), new Model(inheritedEnd)]
    for (const [action, number] of actions) {
      const part = PARTS[number]!
      if (action === 'commit') expect(store.commit()).toBe(model.commit())
      else if (action === 'release' && model.used.includes(part)) {
        store.release(part)
        model.release(part)
      } else {
        const serialize = () => (model.owners.includes(part) ? expect.fail('the part is already stored') : part)
        expect(store.retain(part, serialize)).toBe(model.retain(part))
      }
      expect(store.end).toBe(model.end)
      const isOverwritten = (one: Uint8Array): boolean => {
        const at = model.owners.indexOf(one) * CELL.bytes
        return at >= 0 && !bytes.subarray(at, at + one.length).equals(one)
      }
      expect(PARTS.findIndex(isOverwritten)).toBe(-1)
    }
  })
  await fc.assert(property, { seed: 1, numRuns: 60 })
})

it('allocates nothing for a part that is too large to serialize', () => {
  const store = new CellStore(new Uint8Array(CAPACITY * CELL.bytes), CAPACITY, 0)
  expect([store.retain({}, () => undefined), store.end, store.commit()]).toEqual([0, 1, false])
})
