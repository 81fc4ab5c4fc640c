/** Runs the anycast demo: all nodes announce one VIP over BGP while nodes join, drain, restart and fail. */
import { expect, it } from 'vitest'
import { runAnycastDemo } from '../../lab/demo/anycast.ts'

it('connections survive ECMP rehashing', async () => {
  const said: string[] = []
  const { events, claims } = await runAnycastDemo({
    name: `any${process.pid}`,
    datapath: 'bpf',
    connections: 400,
    write: (text) => void said.push(text),
    signal: new AbortController().signal,
  })
  expect(
    claims.filter(({ held }) => !held),
    said.join(''),
  ).toEqual([])
  expect(events).toHaveLength(7)
  expect(said.join('')).not.toMatch(/.{101}/)
  expect(said.join('').split('\n').slice(-24).join('\n')).toMatch(/Without DPR.*All 7 checks passed/s)
})
