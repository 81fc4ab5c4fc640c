/** Asks a few peers how their servers respond. Only a check with an unusual response causes requests. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Membership } from '../../../../gossip/types.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { present } from '../../../state/claims.ts'
import { askInBatches, type Report } from './messages.ts'

/** Peers asked per service, besides the last witness. The sample moves through a larger cluster every `ROTATE_MS`. */
const SAMPLE = 4
const ROTATE_MS = 5_000
/** Checks that end within this time share their requests. */
const BATCH_MS = 20
/** The longest that a check waits for replies. A later reply counts for the next check. */
const WAIT_MS = 300
/** How long a report outlasts the check interval, so that a lost reply or a peer's restart changes no verdict. */
const HOLD_MS = 10_000

interface Poll {
  askedMs: number
  done: Promise<unknown>
  /** By node id. */
  readonly replies: Map<string, { reports: Report[]; atMs: number }>
}

export interface PeerReportsParts {
  membership: Pick<Membership, 'ask'>
  clusterState: () => ClusterState
  nowMs: () => number
}

export class PeerReports {
  readonly #parts: PeerReportsParts
  readonly #polls = new Map<string, Poll>()
  #batch: { services: Set<string>; done: Promise<unknown> } | undefined

  constructor(parts: PeerReportsParts) {
    this.#parts = parts
  }

  /** Returns the reports of live peers. Asks again if the last request is older than half of `intervalMs`. */
  async of(service: string, intervalMs: number): Promise<Report[]> {
    const { nowMs, clusterState } = this.#parts
    const poll = this.#polls.getOrInsertComputed(service, () => ({
      askedMs: -Infinity,
      done: Promise.resolve(),
      replies: new Map(),
    }))
    if (nowMs() - poll.askedMs >= Math.max(WAIT_MS, Math.min(HOLD_MS, intervalMs) / 2)) {
      this.#batch ??= { services: new Set(), done: sleep(BATCH_MS).then(() => this.#send()) }
      this.#batch.services.add(service)
      poll.askedMs = nowMs()
      poll.done = this.#batch.done
    }
    await poll.done
    for (const [id, { atMs }] of poll.replies) {
      const isLive = clusterState().known.some((node) => node.id === id && present(node))
      if (!(isLive || this.#mayRestart(id)) || nowMs() - atMs > HOLD_MS + intervalMs) poll.replies.delete(id)
    }
    return [...poll.replies.values()].flatMap(({ reports }) => reports)
  }

  /** Whether only a peer's daemon is down. Its server still responds, so its report stays until it expires. */
  #mayRestart(id: string): boolean {
    return this.#parts.clusterState().known.some((node) => node.id === id && node.member.deadReason === 'daemon-only')
  }

  #send(): Promise<unknown> {
    const { clusterState, nowMs } = this.#parts
    const { known, self } = clusterState()
    const first = (known.indexOf(self) + SAMPLE * Math.floor(nowMs() / ROTATE_MS)) % known.length
    const peers = [...known.slice(first), ...known.slice(0, first)].filter((node) => node !== self && present(node))
    const wanted = [...this.#batch!.services].flatMap((service) =>
      this.#sample(service, peers).map((id) => ({ id, service })),
    )
    this.#batch = undefined
    const asked = [...Map.groupBy(wanted, ({ id }) => id)].map(([id, some]) =>
      this.#ask(
        id,
        some.map(({ service }) => service),
      ),
    )
    return Promise.race([Promise.all(asked), sleep(WAIT_MS)])
  }

  /** Chooses among the peers whose port is open, healthy ones first, and discards the reports of all others. */
  #sample(service: string, peers: ClusterState['known']): string[] {
    const { table, states } = this.#parts.clusterState().services
    const state = states[table.placeOf(service)]
    const { replies } = this.#polls.get(service)!
    const { healthy = [], failing = [] } = Object.groupBy(
      peers,
      ({ index }) => (state?.group.backends.get(index) ?? state?.ipv6Group?.backends.get(index))?.health ?? 'refused',
    )
    const witness = healthy.find(({ id }) =>
      replies.get(id)?.reports.every(({ isServing, rows }) => isServing && rows.every((row) => !row.isChanged)),
    )
    const ids = [...healthy, ...failing].filter((node, place) => place < SAMPLE || node === witness).map(({ id }) => id)
    for (const id of replies.keys()) if (!ids.includes(id) && !this.#mayRestart(id)) replies.delete(id)
    return ids
  }

  async #ask(id: string, names: readonly string[]): Promise<void> {
    const { membership, nowMs } = this.#parts
    const all = await askInBatches(membership, id, names, (services) => ({ type: 'report', services }))
    for (const [service, given] of Map.groupBy(all ?? [], (report) => report.service)) {
      // A peer has one vote per address family.
      const reports = [...new Map(given.map((report) => [report.isIpv6, report])).values()]
      this.#polls.get(service)?.replies.set(id, { reports, atMs: nowMs() })
    }
  }
}
