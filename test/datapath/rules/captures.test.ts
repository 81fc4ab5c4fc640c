/**
 * Replays real packet captures (see captures/make-main.ts) through the core with their original timing. Backend node b
 * is reached by `mac`, and c by `ipip`.
 */
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import * as flow from '../../../datapath/rules/flow-table.ts'
import { IpView } from '../../../datapath/packet/ip-view.ts'
import { readFrames } from '../../integration/pcap.ts'
import { B, C, Harness } from '../../../lab/harness/core-harness.ts'
import { slowParse, slowTransportValid } from '../packet/slow-parser.ts'

const DIRECTORY = join(import.meta.dirname, 'captures')
const CAPTURES_BYTES_MAX = 300_000

interface Row {
  file: string
  /** Runs of the same verdict, as "verdict ×count". */
  verdicts: string[]
  /** Flows in the table at the end, by state. */
  left: number[]
  /** Whether the sender left its checksums to the hardware. */
  partial?: boolean
  /** Whether the traffic came from h1 in a tunnel, and is replayed at h2. */
  tunnelled?: boolean
  redirected?: number
}

const ROWS: Row[] = [
  { file: 'keep-alive-get', verdicts: ['mac b ×10'], left: [flow.ENDED] },
  { file: 'urgent-data', verdicts: ['mac b ×7'], left: [flow.ENDED] },
  { file: 'half-close', verdicts: ['mac b ×7'], left: [flow.ENDED] },
  { file: 'simultaneous-close', verdicts: ['mac b ×5'], left: [flow.ENDED] },
  { file: 'client-resets', verdicts: ['mac b ×5'], left: [flow.RST] },
  { file: 'server-resets', verdicts: ['mac b ×3'], left: [flow.OPENED] },
  { file: 'port-reuse', verdicts: ['mac b ×5', 'ipip c ×5', 'mac b ×5'], left: [flow.ENDED], redirected: 3 },
  { file: 'ecn', verdicts: ['mac b ×6'], left: [flow.ENDED] },
  { file: 'super-packets', verdicts: ['mac b ×16'], left: [flow.ENDED], partial: true },
  { file: 'dns', verdicts: ['mac b ×2'], left: [flow.UDP_YOUNG] },
  { file: 'udp-fragments', verdicts: ['mac b ×3'], left: [flow.UDP_YOUNG] },
  { file: 'ping-fragments', verdicts: ['local ×3'], left: [], redirected: 0 },
  { file: 'port-unreachable', verdicts: ['mac b ×2'], left: [flow.UDP_YOUNG] },
  { file: 'tunnelled', verdicts: ['local ×6'], left: [flow.ENDED], tunnelled: true, redirected: 0 },
]

function frames(file: string) {
  return readFrames(readFileSync(join(DIRECTORY, `${file}.pcap`)))
}

function runs(verdicts: readonly string[]): string[] {
  const out: { verdict: string; count: number }[] = []
  for (const verdict of verdicts) {
    const last = out.at(-1)
    if (last?.verdict === verdict) last.count++
    else out.push({ verdict, count: 1 })
  }
  return out.map(({ verdict, count }) => `${verdict} ×${count}`)
}

describe('captures', () => {
  it.each(ROWS)('$file', ({ file, verdicts, left, partial = false, tunnelled = false, redirected = 1 }) => {
    const h = new Harness({ ring: Uint16Array.of(B, C) }, 16, { own: tunnelled ? '10.2.0.1' : '10.1.0.1' })
    // The core is h2 then: h1 is its peer.
    if (tunnelled) h.changeMember(B, { address: 0x0a01_0001 })
    const all = frames(file)
    const firstUs = all[0]!.atUs
    const said = all.map(({ ip, atUs }) => {
      h.nowMs = 1_000 + (atUs - firstUs) / 1_000
      h.core.tick(h.nowMs)
      return h.send(ip, { checksumKnown: partial })
    })
    expect(runs(said)).toEqual(verdicts)
    expect([...h.core.flows.used()].map((entry) => h.core.flows.state[entry])).toEqual(left)
    expect(h.count('flowsRedirected')).toBe(redirected)
  })

  it.each(ROWS)('$file: the fast and the reference parser agree, and all checksums are valid', ({ file, partial }) => {
    const view = new IpView()
    for (const { ip } of frames(file)) {
      expect(view.parse(ip, 0, ip.length)).toBe(0)
      const slow = slowParse(ip)
      expect(view).toMatchObject(slow as object)
      const whole = !view.moreFragments && view.fragmentOffset === 0 && view.protocol !== 4
      if (whole && partial !== true) expect(slowTransportValid(ip)).toBe(true)
    }
  })

  it('contain what their names say', () => {
    const packets = (file: string) =>
      frames(file).map(({ ip }) => slowParse(ip) as Exclude<ReturnType<typeof slowParse>, number>)
    expect(packets('urgent-data').some(({ flags }) => (flags & 0x20) !== 0)).toBe(true)
    expect(packets('ecn')[0]!.flags).toBe(0xc2)
    expect(packets('client-resets').at(-1)!.flags & 4).toBe(4)
    expect(new Set(packets('port-reuse').map(({ sourcePort }) => sourcePort)).size).toBe(1)
    expect(Math.max(...packets('super-packets').map(({ totalBytes }) => totalBytes))).toBeGreaterThan(3_000)
    expect(packets('udp-fragments').map(({ fragmentOffset }) => fragmentOffset)).toEqual([0, 1_480, 2_960])
    expect(packets('port-unreachable').map(({ protocol }) => protocol)).toEqual([17, 1])
    expect(new Set(packets('tunnelled').map(({ protocol }) => protocol))).toEqual(new Set([4]))
  })

  it('all exist, are all used, and are small', () => {
    const files = readdirSync(DIRECTORY).filter((file) => file.endsWith('.pcap'))
    expect(files.toSorted()).toEqual(ROWS.map(({ file }) => `${file}.pcap`).toSorted())
    const bytes = files.reduce((sum, file) => sum + readFileSync(join(DIRECTORY, file)).length, 0)
    expect(bytes).toBeLessThan(CAPTURES_BYTES_MAX)
  })
})
