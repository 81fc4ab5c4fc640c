/** Tests when a comparison of the datapath with the C program is valid, and the reasons given when it is not. */
import { describe, expect, it } from 'vitest'
import type { AloneRun, DatapathSample } from '../../../../lab/bench/datapath/datapath-alone.ts'
import { compileReference, pairRun, type PairsRaw, pairsSection } from '../../../../lab/bench/datapath/packets.ts'

const NO_LINK = { rxBytes: 0, rxPackets: 0, rxDropped: 0, txBytes: 0, txPackets: 0, txDropped: 0 }

function sample(atMs: number, packets: number, deviceDropped: number, delivered: number): DatapathSample {
  const none = { packetsMac: 0, packetsIpip: 0, packetsHeld: 0, drops: {}, flowEntries: 0 }
  const links = { eth0: NO_LINK, device: { ...NO_LINK, txDropped: deviceDropped }, deliveredPackets: delivered }
  return { ...none, atMs, packetsLocal: packets, workerCpuMs: atMs, workerWaitMs: 0, links }
}

/** Makes a run of one second in which `packets` came through and `dropped` found no room. */
function run(packets: number, dropped: number, delivered = packets): AloneRun {
  return {
    before: sample(0, 0, 0, 0),
    windowStart: sample(0, 0, 0, 0),
    windowEnd: sample(1_000, packets, dropped, packets),
    after: sample(1_000, packets, dropped, delivered),
    blast: { sent: packets + dropped, refused: 0, tookMs: 1_000 },
  }
}

const spec = { mode: 'local', flows: 1_000, windowMs: 1_000 } as const

function raw(ours: AloneRun, reference: AloneRun): PairsRaw {
  return { local: [pairRun(spec, ours)], mac: [pairRun(spec, ours)], C: [pairRun(spec, reference)] }
}

it('shows the ratio for both metrics', () => {
  const { rows } = pairsSection(raw(run(80_000, 20_000), run(100_000, 2_000)), '')
  expect(rows.map((row) => ('cells' in row ? [row.cells[0], row.cells[1]] : row))).toEqual([
    ['≥ 0.800', '0.800'],
    ['–', '0.800'],
    ['–', '0.800'],
    ['–', '0.800'],
  ])
})

describe('is rejected', () => {
  it.each([
    { name: 'a sender that was too slow', reference: run(100_000, 100), says: /the bottleneck was the sender/ },
    { name: 'frames that were not delivered', reference: run(100_000, 2_000, 5), says: /forwarded vs\. delivered/ },
    { name: 'a missing program', reference: run(100_000, 2_000), refusal: 'no compiler', says: /^no compiler$/ },
  ])('$name', ({ reference, refusal = '', says }) => {
    const { rows } = pairsSection(raw(run(80_000, 20_000), reference), refusal)
    for (const row of rows) expect('refused' in row ? row.refused.join('; ') : 'a figure').toMatch(says)
  })

  it('a missing compiler gives an error that names the package', () => {
    const { program, refusal, remove } = compileReference('no-such-compiler')
    remove()
    expect([program, refusal]).toEqual([
      undefined,
      expect.stringMatching(/C compiler no-such-compiler not found.*packages gcc/),
    ])
  })
})
