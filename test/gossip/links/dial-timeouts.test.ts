/** Adaptive dial timeouts, and detection of local delays. */
import { expect, test, vi } from 'vitest'
import { lanConfig } from '../../../gossip/config.ts'
import { Dialler } from '../../../gossip/links/dialler.ts'
import { Links } from '../../../gossip/links/links.ts'
import type { Network, PeerConnection } from '../../../gossip/network.ts'
import { Peer } from '../../../gossip/peer.ts'
import { coreOptions, signerOf } from '../members/fixtures.ts'
import { DialTable } from '../../../gossip/links/dial-table.ts'

const config = lanConfig()

test('an address that accepts but never responds does not delay other dials', () => {
  let nowMs = 0
  const due: { atMs: number; act: () => void }[] = []
  const after = (ms: number, act: () => void): number => due.push({ atMs: nowMs + ms, act })
  const network = {
    id: 'self',
    dial(address, _timeoutMs, done, progress) {
      after(1, () => progress?.('accepted'))
      if (address === 'mute:1') {
        after(config.handshakeTimeoutMs, () => done({ ok: false, failure: 'unreachable' }))
        return
      }
      after(20, () => progress?.('answered'))
      after(50, () => done({ ok: true, connection: { peer: 'good', abort() {} } as unknown as PeerConnection }))
    },
  } as Pick<Network, 'id' | 'dial'> as Network
  const linked = new Set<string>()
  const wanted = new Set<string>()
  const dialTable = new DialTable(config.redialMinMs, config.redialMaxMs, () => 0.5)
  const dialler = new Dialler(
    network,
    dialTable,
    config,
    { isLinked: (id) => linked.has(id), isWanted: (id) => wanted.has(id), isLive: (id) => wanted.has(id) },
    { connected: (_entry, { peer }) => void linked.add(peer), failed() {} },
    () => nowMs,
  )
  const runUntil = (endMs: number): void => {
    for (; nowMs < endMs; nowMs++) {
      for (const event of due.filter(({ atMs }) => atMs <= nowMs)) {
        due.splice(due.indexOf(event), 1)
        event.act()
      }
      if (dialler.dueMs <= nowMs) dialler.sweep(nowMs)
    }
  }
  dialler.reconsider(dialTable.note('mute:1', 'seed', undefined, nowMs).entry)
  runUntil(60_000)
  expect(dialler.slowMs).toBe(0)
  wanted.add('good')
  dialler.reconsider(dialTable.note('good:1', 'member', 'good', nowMs).entry)
  runUntil(61_000)
  expect(linked.has('good')).toBe(true)
})

test('a stalled process extends its response deadlines, even if it reads before its timer fires', async () => {
  const forgive = vi.spyOn(Links.prototype, 'extendDeadlines')
  try {
    let nowMs = 1_000
    const timers = new Set<{ atMs: number; act: () => void }>()
    const fire = (): void => {
      for (const timer of [...timers].toSorted((a, b) => a.atMs - b.atMs)) {
        if (timer.atMs <= nowMs && timers.delete(timer)) timer.act()
      }
    }
    const signer = await signerOf(0)
    const peer = new Peer({
      core: coreOptions(0, signer),
      network: { id: signer.id, start: async () => {}, stop: async () => {}, dial() {} },
      clock: {
        now: () => nowMs,
        schedule(atMs, act) {
          const timer = { atMs, act }
          timers.add(timer)
          return () => void timers.delete(timer)
        },
      },
      seeds: [],
      onEvent() {},
    })
    peer.begin()
    for (; nowMs < 3_000; nowMs++) fire()
    nowMs = Math.min(...[...timers].map(({ atMs }) => atMs)) + 800
    peer.learn([])
    fire()
    expect(forgive.mock.calls.map(([lateMs]) => Math.round(lateMs))).toEqual([800])
    peer.stop()
  } finally {
    forgive.mockRestore()
  }
})
