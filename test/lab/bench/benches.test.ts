/** Tests how command-line arguments select benchmarks and their datapath. */
import { expect, it } from 'vitest'
import { chosenBenches, REPORTS, TABLE_BENCHES } from '../../../lab/bench/benches.ts'
import type { DatapathName } from '../../../lab/spec.ts'

function chosen(names: string[], activeDatapath?: DatapathName): { names: string[]; datapath: DatapathName } {
  const { benches, datapath } = chosenBenches(names, activeDatapath)
  return { names: benches.map(({ name }) => name), datapath }
}

const allOf = (datapath: DatapathName): string[] =>
  TABLE_BENCHES.filter(({ engines: datapaths }) => datapaths.includes(datapath)).map(({ name }) => name)

it('benchmark names are unique', () => {
  const names = [...Object.keys(REPORTS), ...TABLE_BENCHES.map(({ name }) => name)]
  expect(new Set(names).size).toBe(names.length)
})

it.each(TABLE_BENCHES)('$name can be loaded', { tags: 'long' }, async ({ load }) =>
  expect((await load()).bench).toBeInstanceOf(Function),
)

it.each<{ names: string[]; engine?: DatapathName; means: string[]; on: DatapathName }>([
  { names: ['all'], means: allOf('bpf'), on: 'bpf' },
  { names: ['all'], engine: 'tun', means: allOf('tun'), on: 'tun' },
  { names: ['detect', 'get'], means: ['get', 'detect'], on: 'tun' },
  { names: ['calm', 'simulation'], means: ['calm', 'simulation'], on: 'tun' },
  { names: ['core'], means: ['core'], on: 'tun' },
  { names: ['bulk', 'hop'], means: ['hop', 'bulk'], on: 'bpf' },
  { names: ['bulk', 'get'], means: ['get', 'bulk'], on: 'tun' },
  { names: ['latency', 'hop'], engine: 'bpf', means: ['hop', 'latency'], on: 'bpf' },
])('$names on $engine selects $means', ({ names, engine: datapath, means, on }) => {
  expect(chosen(names, datapath)).toEqual({ names: means, datapath: on })
})

it.each<{ names: string[]; engine?: DatapathName; says: RegExp }>([
  { names: ['gte'], says: /unknown benchmark gte/ },
  { names: ['hop', 'get'], says: /hop does not support the tun datapath/ },
  { names: ['get'], engine: 'bpf', says: /get does not support the bpf datapath/ },
  { names: ['get', 'paper'], says: /paper writes a separate report/ },
])('rejects $names on $engine', ({ names, engine: datapath, says }) =>
  expect(() => chosenBenches(names, datapath)).toThrow(says),
)
