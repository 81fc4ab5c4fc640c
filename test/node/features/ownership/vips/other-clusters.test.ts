import { expect, it } from 'vitest'
import type { ForeignAnycastHost } from '../../../../../datapath/paths/anycast-beacons.ts'
import { HELLO_INTERVAL_MS, OtherClusters } from '../../../../../node/features/ownership/vips/other-clusters.ts'
import { createLogger } from '../../../../../node/base/log.ts'
import { Warnings } from '../../../../../node/base/warnings.ts'

function watch() {
  const state = { anycast: ['203.0.113.10', '2001:db8::10'], came: [] as ForeignAnycastHost[], greeted: [] as number[] }
  const logged: string[] = []
  const warnings = new Warnings(({ event }) => void logged.push(event!))
  const others = new OtherClusters({
    greetings: { send: (address) => state.greeted.push(address), receive: () => state.came.splice(0) },
    anycast: () => state.anycast,
    keys: () => [new Uint8Array(16)],
    warnings,
    log: createLogger(
      { level: 'info', format: 'json' },
      { write: (line) => logged.push((JSON.parse(line) as { level: string }).level) },
    ),
  })
  let nowMs = 0
  const tick = (): string[] => {
    others.tick((nowMs += HELLO_INTERVAL_MS))
    return warnings.texts
  }
  return { state, tick, logged }
}

it('sends hellos to IPv4 anycast addresses', () => {
  const { state, tick } = watch()
  tick()
  expect(state.greeted).toEqual([0xcb00710a])
})

it('warns while hellos from another cluster arrive, even if one is lost', () => {
  const { state, tick, logged } = watch()
  expect(tick()).toEqual([])
  state.came.push({ address: '203.0.113.10', from: '10.8.0.7' })
  expect(tick()).toEqual([expect.stringMatching(/another cluster also announces 203.0.113.10, .*10.8.0.7/u)])
  for (let i = 0; i < 3; i++) expect(tick()).toHaveLength(1)
  expect(tick()).toEqual([])
  expect(logged).toEqual(['anycast-shared', 'info'])
})

it('reports the same host of the other cluster until its hellos stop', () => {
  const { state, tick } = watch()
  const heard = (...hosts: string[]): string => {
    state.came.push(...hosts.map((from) => ({ address: '203.0.113.10', from })))
    return tick().join()
  }
  expect(heard('10.8.0.7', '10.8.0.8')).toContain('10.8.0.7')
  for (let i = 0; i < 3; i++) expect(heard('10.8.0.8')).toContain('10.8.0.7')
  expect(heard('10.8.0.8')).toContain('10.8.0.8')
})

it('ignores addresses that this node does not announce, or no longer announces', () => {
  const { state, tick } = watch()
  state.came.push({ address: '203.0.113.77', from: '10.8.0.7' })
  expect(tick()).toEqual([])
  state.came.push({ address: '203.0.113.10', from: '10.8.0.7' })
  expect(tick()).toHaveLength(1)
  state.anycast = []
  expect(tick()).toEqual([])
})
