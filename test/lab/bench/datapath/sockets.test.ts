import { expect, it } from 'vitest'
import { costSection, type FromSockets, ratioSection, SOCKETS } from '../../../../lab/bench/datapath/sockets.ts'

type Measured = Extract<FromSockets, { type: 'measured' }>

function measured(established = SOCKETS): Measured {
  const rounds = (value: number): number[] => Array.from({ length: 7 }, () => value)
  const way = (cpuMs: number) => ({ cpuMs: rounds(cpuMs), longestTurnMs: rounds(0.25), established: rounds(SOCKETS) })
  const netlink = { ...way(25), established: [...rounds(SOCKETS).slice(1), established] }
  const reconcile = { cpuMs: rounds(5), longestSliceMs: rounds(0.1), slices: 12 }
  return { type: 'measured', ways: { netlink, text: way(100) }, reconcile }
}

it('compares the methods per round and checks the cost of one listing against the target', () => {
  const [cpu] = costSection(measured()).rows
  expect(cpu).toMatchObject({ cells: ['≤ 50.0 ms', '25.0 ms', '25.0 ms to 25.0 ms', 'met'] })
  const [row] = ratioSection(measured()).rows
  expect(row).toMatchObject({ cells: ['–', '0.250', '0.250 to 0.250', '–', 'n = 7', '25 ms', '100 ms'] })
})

it('rejects the ratio if a listing missed a socket', () => {
  expect(ratioSection(measured(SOCKETS - 1)).rows).toMatchObject([{ refused: ['a netlink listing was incomplete'] }])
})
