/**
 * Tests the programs of the WireGuard ingress device: tunnel packets are redirected to it, and all others are dropped.
 */
import { execFileSync } from 'node:child_process'
import { afterAll, beforeAll, describe, expect, it, test } from 'vitest'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { icmpError, ipipPacket, tcpPacket } from '../../../lab/harness/packets.ts'

const REDIRECTED = 7 // TC_ACT_REDIRECT
const DROPPED = 2 // TC_ACT_SHOT
const MAC = [0x02, 0x11, 0x22, 0x33, 0x44, 0x55]
/** Ethernet header of test packets: the kernel's test run wants one, which WireGuard's packets do not have. */
const BEFORE = [0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 9, 0x08, 0x00]
const LOOPBACK = 1

const constants = Uint8Array.of(LOOPBACK, 0, 0, 0, ...MAC, 0, 0)
const load = () =>
  loadObject({ path: 'wg-ingress.bpf.o', programs: ['dpr_inlet', 'dpr_inlet_end'], maps: [], constants })
let object: ReturnType<typeof load>
beforeAll(() => {
  object = load()
})
afterAll(() => object.close())

const tunnelled = Buffer.from([...BEFORE, ...ipipPacket({ source: '10.1.0.2' }, tcpPacket())])

it('a tunnel packet gets an Ethernet header and is redirected to the ingress device', () => {
  const { verdict, frame } = runBpfProgram(object.programs.dpr_inlet, tunnelled)
  expect(verdict).toBe(REDIRECTED)
  expect([...frame.subarray(0, 14)]).toEqual([...MAC, 2, 0, 0, 0, 0, 0, 0x08, 0x00])
  expect(frame.subarray(14)).toEqual(tunnelled)
})

describe('is dropped', () => {
  test.each<[string, Uint8Array]>([
    ['TCP outside a tunnel', tcpPacket()],
    ['an ICMP error', icmpError({}, 3, 4, tcpPacket())],
  ])('%s', (_name, packet) => {
    expect(runBpfProgram(object.programs.dpr_inlet, Buffer.from([...BEFORE, ...packet])).verdict).toBe(DROPPED)
  })

  test('any packet left on the ingress device', () => {
    expect(runBpfProgram(object.programs.dpr_inlet_end, tunnelled).verdict).toBe(DROPPED)
  })
})

it('a tunnel packet is dropped and counted if adding the Ethernet header fails', () => {
  const main = new URL('wg-ingress-drops-main.ts', import.meta.url).pathname
  const said = execFileSync('unshare', ['--net', process.execPath, main], { encoding: 'utf8' })
  expect(JSON.parse(said)).toEqual({ before: 0, verdict: DROPPED, isCounted: true, again: 0 })
})
