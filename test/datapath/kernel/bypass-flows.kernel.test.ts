/** Tests `BypassFlows` against a real eBPF map: the map contents after each kind of change. */
import { BYPASSED, CONNECTION } from '../../../datapath/kernel/filters-layout.generated.ts'
import { closeSync } from 'node:fs'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { ESTABLISHED, FlowTable, LOCAL } from '../../../datapath/rules/flow-table.ts'
import { sipKey } from '../../../system/siphash.ts'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { makeHashMap, putInMap, readFromMap } from '../../../lab/harness/bpf-calls.ts'
import { BypassFlows } from '../../../datapath/kernel/bypass.ts'

const CAPACITY = 2_048
const VIP = 0x0a010065
const CLIENT = 0xc8000009
const NEW = Buffer.alloc(BYPASSED.bytes)
const USED = Buffer.alloc(BYPASSED.bytes, 7)

let maps: { flows: number; counter: number }
let table: FlowTable
let bypass: BypassFlows
const opened: (() => void)[] = []

/** Opens the maps of the program, with room for `flows` flows. */
function open(flows: number): void {
  const object = loadObject({ path: 'bypass.bpf.o', programs: [], maps: ['flows', '.bss'], entries: { flows } })
  opened.push(() => object.close())
  use({ flows: object.maps.flows, counter: object.maps['.bss'] })
}

function use(these: typeof maps): void {
  maps = these
  table = new FlowTable(CAPACITY, sipKey(new Uint8Array(16)), { moved: () => undefined })
  bypass = new BypassFlows(maps, CAPACITY)
}

beforeEach(() => open(8_192))
afterEach(() => {
  for (const close of opened.splice(0)) close()
})

/** Makes a new entry for a client port. */
function entryOf(port: number): number {
  const ports = ((port << 16) | 80) >>> 0
  const hash = table.hashOf(CLIENT, VIP, ports, 6)
  return table.insert(hash, CLIENT, VIP, ports, 6, ESTABLISHED, LOCAL, 0, 0)
}

function keyOf(port: number): Buffer {
  return Buffer.from([0xc8, 0, 0, 9, 10, 1, 0, 101, port >> 8, port & 255, 0, 80])
}

const inKernel = (port: number): Buffer | undefined => readFromMap(maps.flows, keyOf(port), BYPASSED.bytes)
const ports = (count: number): number[] => Array.from({ length: count }, (_, i) => 40_000 + i)

function admitAll(numbers: readonly number[]): number[] {
  const entries = numbers.map(entryOf)
  for (const entry of entries) bypass.admit(table, entry)
  return entries
}

function revoke(entry: number): void {
  bypass.revoke(table, entry)
  table.remove(entry)
}

describe('bypassed flows', () => {
  it('are in the map after a flush, keyed in packet byte order', () => {
    const entry = entryOf(40_000)
    expect(bypass.has(entry)).toBe(false)
    bypass.admit(table, entry)
    expect(bypass.has(entry)).toBe(true)
    expect(inKernel(40_000)).toBeUndefined()
    bypass.flush()
    expect(inKernel(40_000)).toEqual(NEW)
    revoke(entry)
    expect(bypass.has(entry)).toBe(false)
    bypass.flush()
    expect(inKernel(40_000)).toBeUndefined()
  })

  it('are deleted before a packet is sent that opens a new flow on the same port', () => {
    const entry = entryOf(40_000)
    bypass.admit(table, entry)
    // An admitted flow that is new can wait.
    bypass.correct()
    expect(inKernel(40_000)).toBeUndefined()
    bypass.flush()
    revoke(entry)
    bypass.correct()
    expect(inKernel(40_000)).toBeUndefined()
  })

  it('can be added and removed in any number between two flushes', () => {
    const numbers = ports(1_000)
    const entries = admitAll(numbers)
    bypass.flush()
    expect(numbers.filter((port) => inKernel(port) === undefined)).toEqual([])
    entries.forEach(revoke)
    bypass.flush()
    expect(numbers.filter((port) => inKernel(port) !== undefined)).toEqual([])
    expect(bypass.refused).toBe(0)
  })

  it.each([0, 1, 255, 256, 257, 600])(
    'a flow added and removed between two flushes, after %i others, is deleted',
    (n) => {
      const others = ports(n)
      admitAll(others)
      const entry = entryOf(50_000)
      bypass.admit(table, entry)
      revoke(entry)
      bypass.flush()
      expect(inKernel(50_000)).toBeUndefined()
      expect(others.filter((port) => inKernel(port) === undefined)).toEqual([])
    },
  )

  it('a reused client port gets a fresh entry, however many ports are reused', () => {
    const numbers = ports(300)
    const entries = admitAll(numbers)
    bypass.flush()
    for (const port of numbers) putInMap(maps.flows, keyOf(port), USED)
    for (const [i, port] of numbers.entries()) {
      revoke(entries[i]!)
      if (i % 3 > 0) bypass.admit(table, entryOf(port))
    }
    bypass.flush()
    expect(numbers.map((port) => inKernel(port))).toEqual(numbers.map((_, i) => (i % 3 > 0 ? NEW : undefined)))
  })

  it('a port reused twice between two flushes, the second time for a redirected flow, is deleted', () => {
    const [first] = admitAll([40_000])
    bypass.flush()
    revoke(first!)
    const second = entryOf(40_000)
    bypass.admit(table, second)
    revoke(second)
    bypass.flush()
    expect(inKernel(40_000)).toBeUndefined()
  })

  it('adding an existing flow resets its entry', () => {
    const [entry] = admitAll([40_000])
    bypass.flush()
    putInMap(maps.flows, keyOf(40_000), USED)
    bypass.admit(table, entry!)
    bypass.flush()
    expect(inKernel(40_000)).toEqual(NEW)
  })

  it('flows evicted by the kernel do not block the deletion of others', () => {
    const numbers = ports(200)
    const entries = admitAll(numbers)
    // The flows are never flushed on their own: half of them are revoked in the kernel behind our back.
    bypass.flush()
    const behind = new BypassFlows(maps, CAPACITY)
    for (const [i, entry] of entries.entries()) {
      if (i % 2 === 1) continue
      behind.admit(table, entry)
      behind.flush()
      behind.revoke(table, entry)
    }
    behind.flush()
    expect(numbers.filter((port) => inKernel(port) !== undefined)).toHaveLength(100)
    entries.forEach(revoke)
    bypass.flush()
    expect(numbers.filter((port) => inKernel(port) !== undefined)).toEqual([])
    expect(bypass.refused).toBe(0)
  })

  it('a full map evicts old flows and accepts new ones', () => {
    open(1_024)
    const numbers = ports(2_000)
    admitAll(numbers)
    bypass.flush()
    expect(numbers.slice(-100).filter((port) => inKernel(port) === undefined)).toEqual([])
    expect(bypass.refused).toBe(0)
  })

  it('flows that cannot be inserted use user space and leave no stale entry', () => {
    const flows = makeHashMap(CONNECTION.bytes, BYPASSED.bytes, 100)
    opened.push(() => closeSync(flows))
    use({ ...maps, flows })
    const numbers = ports(300)
    const entries = admitAll(numbers)
    bypass.flush()
    expect(bypass.refused).toBe(200)
    const has = numbers.filter((_, i) => bypass.has(entries[i]!))
    expect(has).toEqual(numbers.filter((port) => inKernel(port) !== undefined))
    expect(has).toHaveLength(100)
    entries.forEach(revoke)
    bypass.flush()
    expect(numbers.filter((port) => inKernel(port) !== undefined)).toEqual([])
  })

  it('a failed deletion stops the datapath', () => {
    const [entry] = admitAll([40_000])
    bypass.flush()
    const gone = new BypassFlows({ ...maps, flows: 9_999 }, CAPACITY)
    gone.admit(table, entry!)
    expect(() => gone.flush()).toThrow(expect.objectContaining({ code: 'E_ENGINE' }) as Error)
  })
})

it('counts bypassed packets since the last call, beyond 32 bits', () => {
  const count = (value: bigint): void => {
    const bytes = Buffer.alloc(8)
    bytes.writeBigUInt64LE(value)
    putInMap(maps.counter, Buffer.alloc(4), bytes)
  }
  expect(bypass.passed()).toBe(0)
  count(0x1_0000_0005n)
  expect(bypass.passed()).toBe(0x1_0000_0005)
  count(0x1_0000_0007n)
  expect(bypass.passed()).toBe(2)
  expect(bypass.passed()).toBe(0)
})
