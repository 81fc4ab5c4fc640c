/**
 * Random changes of the shared document under partitions, crashes, full disks and a malicious member end with one
 * validly signed document. `DOCUMENT_COUNT` sets the number of runs, and `DOCUMENT_SEED` the first seed.
 */
import { expect, it } from 'vitest'
import { randomStream } from '../../lab/simulate/random.ts'
import { isNewer, type SharedDocument } from '../../node/features/configuration/document.ts'
import type { Cluster } from './cluster.ts'
import { Attacker, ATTACKS, REPLAY } from './document-attacks.ts'
import { applyOn, marked, storedOn, TRUST, untilMark } from './documents.ts'
import { withScriptedPeer } from './scripted-peer.ts'

const SEED = Number(process.env['DOCUMENT_SEED'] ?? 1)
const COUNT = Number(process.env['DOCUMENT_COUNT'] ?? (process.env['DOCUMENT_SEED'] === undefined ? 20 : 1))
const SEEDS_IN_CI = 1
const STEPS = 30

for (let seed = SEED; seed < SEED + COUNT; seed++) {
  const mode = seed % 2 === 0 ? 'node-ip' : 'floating-vip'
  it(`DOCUMENT_SEED=${seed}`, { tags: seed > SEEDS_IN_CI ? ['long'] : [] }, () =>
    withScriptedPeer({ seed, mode, nodes: 3 + (seed % 4), services: ['web'], config: TRUST }, (c, peer) =>
      run(c, new Attacker(peer), seed),
    ),
  )
}

async function run(c: Cluster, attacker: Attacker, seed: number): Promise<void> {
  const random = randomStream(seed, 'documents')
  const pick = <T>(items: readonly T[]): T => items[Math.floor(random() * items.length)]!
  const honest = c.names.slice(0, -1)
  const accepted = [await applyOn(c, 'h1', marked(1))]
  const repairs: Promise<void>[] = []
  const awhile = (repair: () => void) => repairs.push(c.pass(random() * 8_000).then(repair))
  const change = (name: string, services: unknown[] | null) =>
    applyOn(c, name, services).then(
      (document) => accepted.push(document),
      ({ code }) => expect(['E_SOCKET_UNREACHABLE', 'E_FILE_UNWRITABLE', 'E_DOCUMENT_REFUSED']).toContain(code),
    )
  let mark = 1
  const steps: ((name: string) => unknown)[] = [
    (name) => change(name, marked(++mark)),
    () => Promise.all(honest.map((name) => change(name, marked(++mark)))),
    (name) => change(name, storedOn(c, name)?.previous ?? null),
    (name) => change(name, null),
    () => awhile(c.partition(c.names.filter(() => random() < 0.5))),
    (name) => awhile(c[pick(['crash', 'powerOff', 'terminate'] as const)](name)),
    (name) => {
      c.node(name).isDiskFull = true
      awhile(() => (c.node(name).isDiskFull = false))
    },
    () => attacker.run(pick(Object.values(ATTACKS)), accepted.at(-1)!, pick([undefined, String(random())])),
    () => attacker.run(REPLAY, pick(accepted)),
  ]
  const stored = new Map<string, SharedDocument>()
  for (let step = 0; step < STEPS; step++) {
    await pick(steps)(pick(honest))
    // Most pauses are short, so that faults hit transfers and writes.
    await c.pass(random() ** 4 * 4_000)
    for (const name of honest) {
      const [before, now] = [stored.get(name), storedOn(c, name)]
      if (before === undefined && now === undefined) continue
      expect(accepted, `the document of ${name}`).toContainEqual(now)
      expect(before !== undefined && isNewer(before, now!), `${name} returned to an older document`).toBe(false)
      stored.set(name, now!)
    }
  }
  await Promise.all(repairs)
  const winner = accepted.reduce((a, b) => (isNewer(a, b) ? a : b))
  await c.within(30_000, () => honest.every((name) => storedOn(c, name)?.hash === winner.hash))
  const [web] = (winner.services ?? marked(0)) as { deny: string[] }[]
  await untilMark(c, 30_000, web!.deny.length, honest)
}
