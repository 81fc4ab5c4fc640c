import { describe, expect, it } from 'vitest'
import { DatapathWatch, DeviceWatch } from '../../../../node/daemon/watches/datapath-watch.ts'
import type { KernelLink } from '../../../../system/linux/links.ts'

/** Runs checks at the given times, each with the datapath's last heartbeat. */
function checks(rows: readonly (readonly [nowMs: number, heartbeatMs: number])[]): (number | undefined)[] {
  const watch = new DatapathWatch()
  return rows.map(([nowMs, heartbeatMs]) => watch.check(heartbeatMs, nowMs))
}

describe('the datapath watchdog', () => {
  it('reports no hang while the packet loop runs', () => {
    expect(
      checks([
        [1_000, 990],
        [2_000, 1_800],
        [3_000, 2_999],
      ]),
    ).toEqual([undefined, undefined, undefined])
  })

  it('reports a hang when three checks see the same heartbeat', () => {
    expect(
      checks([
        [1_000, 900],
        [2_000, 900],
        [3_000, 900],
      ]),
    ).toEqual([undefined, undefined, 2_100])
  })

  it('reports a hang even if a timer fires early', () => {
    expect(
      checks([
        [1_000, 900],
        [1_999.5, 900],
        [2_999, 900],
      ]).at(-1),
    ).toBeDefined()
  })

  it.each([2_000, 5_000, 3_600_000])('reports no hang after the whole process stalled for %i ms', (stoppedMs) => {
    const then = 2_000 + stoppedMs
    expect(
      checks([
        [1_000, 990],
        [2_000, 1_990],
        [then, 1_990],
        [then + 1_000, then + 900],
      ]),
    ).toEqual([undefined, undefined, undefined, undefined])
  })

  it('reports a hang if the packet loop does not resume after a stall', () => {
    expect(
      checks([
        [1_000, 990],
        [9_000, 990],
        [10_000, 990],
      ]).at(-1),
    ).toBe(9_010)
  })
})

const MAC = '02:00:00:00:00:07'
const ADDRESS = '169.254.77.77'
const device = (changes: Partial<KernelLink> = {}): KernelLink => ({
  name: 'dpr0',
  ifindex: 7,
  mac: MAC,
  mtu: 1_500,
  up: true,
  addresses: [{ address: ADDRESS, prefixLength: 32 }],
  ...changes,
})

describe('the TUN device', () => {
  it.each<[string, KernelLink[], string[]]>([
    ['unchanged except for the MTU', [device({ mtu: 9_000 })], []],
    [
      'with an additional address',
      [device({ addresses: [...device().addresses, { address: '10.0.0.9', prefixLength: 24 }] })],
      [],
    ],
    ['gone', [], ['TUN device dpr0 was deleted']],
    ['set down', [device({ up: false })], ['TUN device dpr0 is down']],
    [
      'with another MAC',
      [device({ mac: '02:00:00:00:00:99' })],
      [expect.stringContaining('changed its MAC address from 02:00:00:00:00:07 to 02:00:00:00:00:99') as string],
    ],
    ['without its address', [device({ addresses: [] })], ['TUN device dpr0 has lost its address 169.254.77.77']],
  ])('%s', (_name, now, found) => {
    const told: string[] = []
    const made = { name: 'dpr0', mac: () => MAC, address: ADDRESS }
    const watch = new DeviceWatch(made, ({ message }) => void told.push(message))
    expect(watch.check(now)).toBe(now)
    expect(told).toEqual(found)
  })

  it('is not checked while the datapath is closed', () => {
    const told: string[] = []
    const watch = new DeviceWatch({ name: 'dpr0', mac: () => undefined, address: ADDRESS }, () => told.push('!'))
    watch.check([])
    expect(told).toEqual([])
  })
})
