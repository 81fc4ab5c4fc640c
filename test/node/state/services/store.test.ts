/** The service store keeps the order of its services, and the identity of whatever a change does not touch. */
import { expect, it } from 'vitest'
import { ServiceStore, type SourcedService } from '../../../../node/state/services/store.ts'

/** Returns a new object on every call. */
function serviceOf(name: string, port: number, ...nodes: string[]): SourcedService {
  const backends = new Map(nodes.map((node) => [node, { endpoints: 1 }]))
  return { name, protocol: 'tcp', port, ports: [{ first: port, last: port }], ...(nodes.length > 0 && { backends }) }
}

const three = () => [serviceOf('a', 1, 'h1'), serviceOf('b', 2, 'h2'), serviceOf('c', 3)]

function linesOf({ current: { table, backends } }: ServiceStore): string[] {
  return table.all.map(({ name, port }, place) => [name, port, ...(backends[place]?.keys() ?? [])].join(' '))
}

it('keeps the backend nodes apart from the definitions', () => {
  const { table, backends } = new ServiceStore(three()).current
  expect(table.all).toEqual([
    { ...serviceOf('a', 1), hasBackends: true },
    { ...serviceOf('b', 2), hasBackends: true },
    serviceOf('c', 3),
  ])
  expect(backends).toEqual(three().map((service) => service.backends))
})

it('keeps its content if nothing changes', () => {
  const store = new ServiceStore(three())
  const before = store.current
  store.replace(three())
  store.upsert(serviceOf('b', 2, 'h2'))
  store.remove('unknown')
  expect(store.current).toBe(before)
})

it('keeps the table and the other backend nodes if the backend nodes of one service change', () => {
  const store = new ServiceStore(three())
  const before = store.current
  store.upsert(serviceOf('b', 2, 'h3'))
  expect(linesOf(store)).toEqual(['a 1 h1', 'b 2 h3', 'c 3'])
  expect(store.current.table).toBe(before.table)
  expect(store.current.backends[0]).toBe(before.backends[0])
  expect([...before.backends[1]!.keys()], 'the previous content is immutable').toEqual(['h2'])
})

it.each<[string, (store: ServiceStore) => void, string[]]>([
  ['a changed service keeps its place', (store) => store.upsert(serviceOf('b', 9)), ['a 1 h1', 'b 9', 'c 3']],
  ['a new service comes last', (store) => store.upsert(serviceOf('0', 9)), ['a 1 h1', 'b 2 h2', 'c 3', '0 9']],
  ['a service is removed', (store) => store.remove('b'), ['a 1 h1', 'c 3']],
  ['only the order changes', (store) => store.replace(three().toReversed()), ['c 3', 'b 2 h2', 'a 1 h1']],
  ['a new list applies in its order', (store) => store.replace([serviceOf('d', 4), three()[0]!]), ['d 4', 'a 1 h1']],
])('%s, and an untouched service keeps its identity', (_name, change, lines) => {
  const store = new ServiceStore(three())
  const before = store.current
  change(store)
  const { table, backends } = store.current
  expect(linesOf(store)).toEqual(lines)
  expect(table.all[table.placeOf('a')]).toBe(before.table.all[0])
  expect(backends[table.placeOf('a')]).toBe(before.backends[0])
})
