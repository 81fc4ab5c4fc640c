/**
 * Twenty one-line bugs that measure the test suite: each is seeded alone, and some test should then fail. They were
 * chosen from the product source without reading or running any test. Do not replace a bug because no test finds it.
 */

export interface SeededBug {
  name: string
  /** Path from the repository root. After a change to a C source, the eBPF programs must be recompiled. */
  file: string
  /** Text that occurs exactly once in `file`. */
  correct: string
  /** Replacement for `correct`. */
  faulty: string
  /** What users would suffer. */
  harm: string
  /** A file with a directed test that CI runs and that fails with this bug. Random seeds are too fragile. */
  caughtBy: string
  /** A run of `npm run simulate` that the judge fails with this bug, if one is known. */
  scenario?: string
}

const BUGS: readonly SeededBug[] = [
  // Policy
  {
    name: 'unreachable-node-eligible',
    file: 'policy/eligibility.ts',
    correct: '(member.reachable && !avoided.has(member.id))',
    faulty: '!avoided.has(member.id)',
    harm: 'The ring keeps a node whose forwarding path is broken, so its share of new connections is misdirected.',
    caughtBy: 'test/policy/corner-cases.test.ts',
    scenario: 'broken-path-without-slow-start',
  },
  {
    name: 'maglev-cache-ignores-capacity',
    file: 'policy/hash-table.ts',
    correct: ', capacity }) => `${index} ${capacity} ',
    faulty: ' }) => `${index} ',
    harm: 'After a capacity change, nodes keep outdated Maglev tables and disagree with restarted nodes about hashed flows.',
    caughtBy: 'test/policy/corner-cases.test.ts',
    scenario: 'sticky-clients-follow-capacity',
  },
  {
    name: 'redirected-load-subtracted',
    file: 'policy/above-average.ts',
    correct: 'average - estimate + KEPT * mine',
    faulty: 'average - estimate - KEPT * mine',
    harm: 'Peers stop getting flows well below the average load, so the entry node is overloaded and the load oscillates.',
    caughtBy: 'test/policy/corner-cases.test.ts',
    scenario: 'busy-entry-node',
  },
  {
    name: 'draining-node-keeps-local-limit',
    file: 'policy/above-average.ts',
    correct: 'if (!service.selfServes) return tableOf(0, ',
    faulty: 'if (!service.selfServes) return tableOf(view.localLimit ?? 0, ',
    harm: 'With a load source other than the flow count, a draining or unhealthy entry node still serves new connections.',
    caughtBy: 'test/policy/corner-cases.test.ts',
    scenario: 'drain-with-load-by-cpu',
  },

  // Failover and membership
  {
    name: 'half-is-majority',
    file: 'node/state/quorum.ts',
    correct: 'Math.floor(voters / 2) + 1',
    faulty: 'Math.ceil(voters / 2)',
    harm: 'When a partition splits the voters evenly, both halves own the same VIP.',
    caughtBy: 'test/world/vip-settings.test.ts',
    scenario: 'vip-owner-dies-in-even-split',
  },
  {
    name: 'failover-ignores-stall',
    file: 'node/features/ownership/vips/failover-runner.ts',
    correct: '      isStale,\n',
    faulty: '      isStale: false,\n',
    harm: 'A node that resumes after a stall acts on stale cluster state and announces a VIP that has a new owner.',
    caughtBy: 'test/node/features/ownership/vips/failover-runner.test.ts',
    scenario: 'vip-owner-resumes-in-partition',
  },
  {
    name: 'candidates-skip-turns',
    file: 'node/features/ownership/vips/claim-attempts.ts',
    correct: 'delayMs = place * TURN_MS + ',
    faulty: 'delayMs = ',
    harm: 'All failover candidates claim a vacant VIP at once, so it has several owners until gossip converges.',
    caughtBy: 'test/node/features/ownership/vips/failover.test.ts',
    scenario: 'several-candidates-for-vip',
  },
  {
    name: 'old-incarnation-wins',
    file: 'gossip/members/member-table.ts',
    correct: '(incarnation === heldIncarnation && version > heldVersion)',
    faulty: 'version > heldVersion',
    harm: "A delayed record from before a restart replaces the node's current record and restores its old VIP claims.",
    caughtBy: 'test/gossip/members/member-records.test.ts',
    scenario: 'record-from-before-restart',
  },

  // Flow handoff
  {
    name: 'stale-flows-kept',
    file: 'node/features/flows/sync/entry-flows.ts',
    correct: 'const stale = isResumed ?',
    faulty: 'const stale = !isResumed ?',
    harm: 'After a failback, stale flow entries send connections on reused client ports to the wrong backend node.',
    caughtBy: 'test/node/features/flows/sync/flow-handoff.test.ts',
    scenario: 'gossip-blocked-before-flow-sync',
  },
  {
    name: 'lookup-skips-suspect-peers',
    file: 'node/features/flows/sync/reconciler.ts',
    correct: "self || (status !== 'alive' && status !== 'suspect')",
    faulty: "self || status !== 'alive'",
    harm: 'Flow lookups skip a backend node that is briefly suspect, so its connections stall or are reset.',
    caughtBy: 'test/node/features/flows/sync/flow-handoff.test.ts',
    scenario: 'lookup-at-suspect-peer',
  },
  {
    name: 'pulled-ports-swapped',
    file: 'node/features/flows/sync/flow-pull.ts',
    correct: 'clientPort: ports >>> 16, servicePort: ports & 0xffff',
    faulty: 'clientPort: ports & 0xffff, servicePort: ports >>> 16',
    harm: 'The flow sync loses UDP sessions and redirected flows, so UDP sessions change servers when a VIP moves.',
    caughtBy: 'test/node/features/flows/sync/flow-handoff.test.ts',
    scenario: 'udp-sessions-follow-vip',
  },
  {
    name: 'previous-owner-state-inverted',
    file: 'node/features/flows/sync/flow-miss-action.ts',
    correct: "if (state === 'answers' &&",
    faulty: "if (state === 'silent' &&",
    harm: "After the VIP owner's daemon crashes, connections on its host stall, and flow misses go to hosts that are down.",
    caughtBy: 'test/node/features/flows/sync/flow-miss-action.test.ts',
    scenario: 'flow-misses-after-owner-crash',
  },

  // TUN datapath
  {
    name: 'refragmenting-clears-more-fragments',
    file: 'datapath/packet/segment.ts',
    correct: 'start + payloadBytes < whole || view.moreFragments',
    faulty: 'start + payloadBytes < whole',
    harm: 'A fragment that is split again for a tunnel ends its datagram early, so large UDP datagrams are lost.',
    caughtBy: 'test/datapath/packet/packet.test.ts',
  },
  {
    name: 'absent-udp-checksum-updated',
    file: 'datapath/packet/nat.ts',
    correct: 'if (!partial && u16(bytes, at) === 0) return',
    faulty: 'if (partial && u16(bytes, at) === 0) return',
    harm: 'An address rewrite gives a UDP packet without a checksum a wrong checksum, and the receiver drops the packet.',
    caughtBy: 'test/datapath/packet/nat.test.ts',
  },
  {
    name: 'retransmitted-syn-placed-again',
    file: 'datapath/rules/tcp-flows.ts',
    correct: 'halfOpen && isKnown && !this.#isRetransmittedSyn(entry)',
    faulty: 'halfOpen && isKnown',
    harm: "A retransmitted SYN goes to another backend node, which resets a client that accepts the first node's SYN-ACK.",
    caughtBy: 'test/datapath/rules/rules.test.ts',
  },
  {
    name: 'synced-flows-to-wrong-worker',
    file: 'datapath/tun/flow-transfer.ts',
    correct: '(i) => flows.client[i]!, choice',
    faulty: '(i) => flows.vip[i]!, choice',
    harm: 'With several workers, synced flows reach a worker that never sees their packets, so connections hang after a failover.',
    caughtBy: 'test/datapath/tun/flow-transfer.test.ts',
  },

  // eBPF datapath
  {
    name: 'closed-flows-counted-as-active',
    file: 'datapath/kernel/programs/include/tcp-flows.h',
    correct: 'add_active(flow, was_over ? 1 : -1);',
    faulty: 'add_active(flow, was_over ? -1 : 1);',
    harm: 'Closing a connection raises the active flow count, so a node below its local limit redirects new connections.',
    caughtBy: 'test/datapath/kernel/rules.kernel.test.ts',
  },
  {
    name: 'forwarding-ignores-generation',
    file: 'datapath/kernel/programs/include/backend-choice.h',
    correct: '(member->flags & MEMBER_FORWARD) && is_member(member, flow)',
    faulty: 'member->flags & MEMBER_FORWARD',
    harm: "Packets of a departed node's flows are forwarded to the unrelated node that now has the same index.",
    caughtBy: 'test/datapath/kernel/rules.kernel.test.ts',
  },
  {
    name: 'rewrite-omits-pseudo-header',
    file: 'datapath/kernel/programs/include/rewrite.h',
    correct: 'packet->server, to, BPF_F_PSEUDO_HDR | 4)',
    faulty: 'packet->server, to, 4)',
    harm: 'With checksum offload, IPv4 packets get a wrong TCP or UDP checksum after an address rewrite and are dropped.',
    caughtBy: 'test/datapath/delivery/checksum-offload.kernel.test.ts',
  },
  {
    name: 'tunnel-overhead-added',
    file: 'datapath/kernel/state/config-writer.ts',
    correct: 'tunnelMtu[index]!) - OUTER_HEADER_BYTES',
    faulty: 'tunnelMtu[index]!) + OUTER_HEADER_BYTES',
    harm: 'Full-size packets exceed the MTU after IPIP encapsulation and are lost, so uploads on redirected connections hang.',
    caughtBy: 'test/datapath/kernel/rules.kernel.test.ts',
  },
]

/** Bugs that DPR once had. Each entry reverts the commit in its name. */
const REVERTS: readonly SeededBug[] = [
  {
    name: 'revert-f3e1c778',
    file: 'node/features/ownership/floating-ips/claim.ts',
    correct: 'this.#blockedMs, refutedMs)',
    faulty: 'this.#blockedMs)',
    harm: 'A floating IP moves again when a partition heals.',
    caughtBy: 'test/world/floating-ips.test.ts',
    scenario: 'claim-arrives-before-refutation',
  },
  {
    name: 'revert-65f46cb5',
    file: 'node/features/flows/affinity/pinned-table.ts',
    correct: 'TIMEOUT_MS = 5_000',
    faulty: 'TIMEOUT_MS = 1_000',
    harm: 'Sticky clients leave a node whose daemon is slow to report them.',
    caughtBy: 'test/node/features/flows/affinity/pinned-table.test.ts',
    scenario: 'sticky-clients-reported-late',
  },
  {
    name: 'revert-fa473e94',
    file: 'datapath/rules/dead-flows.ts',
    correct: '!isProbe && this.#pass === 1',
    faulty: 'false',
    harm: 'A receiving client whose last ACK was lost ignores the RST for its dead backend node.',
    caughtBy: 'test/datapath/rules/rules.test.ts',
  },
]

/** Bugs that break a guarantee of docs/failures.md. They measure the simulator's judge. */
const BROKEN_GUARANTEES: readonly SeededBug[] = [
  {
    name: 'vip-failover-delayed',
    file: 'node/features/ownership/vips/vip-views.ts',
    correct: 'const atMs = takeoverAtMs({',
    faulty: 'const atMs = 5_000 + takeoverAtMs({',
    harm: 'A VIP fails over 5 s later.',
    caughtBy: 'test/world/vips.test.ts',
    scenario: 'vip-2/power-loss/h1/6s',
  },
  {
    name: 'floating-ip-failover-delayed',
    file: 'node/features/ownership/floating-ips/takeover.ts',
    correct: 'nowMs >= takeoverAtMs(',
    faulty: 'nowMs >= 5_000 + takeoverAtMs(',
    harm: 'A floating IP fails over 5 s later.',
    caughtBy: 'test/world/floating-ips.test.ts',
    scenario: 'routed-2/power-loss/h1/35s',
  },
  {
    name: 'serving-address-taken',
    file: 'node/features/ownership/takeover-rule.ts',
    correct: "if (view === 'serves') return Infinity",
    faulty: "if (view === 'serves') return 0",
    harm: 'In a partition, each side takes the address from the other, and every move resets connections.',
    caughtBy: 'test/node/features/ownership/takeover-rule.test.ts',
    scenario: 'floating-ip-stays-in-one-way-cut',
  },
  {
    name: 'preference-ignored',
    file: 'policy/preference.ts',
    correct: 'isDrained ? TIER.drained :',
    faulty: 'isDrained ? TIER.hungDrained :',
    harm: 'Clients go to a failing server, although a drained node has a healthy one.',
    caughtBy: 'test/policy/service-policy.test.ts',
    scenario: 'server-hangs-beside-drained-node',
  },
]

export const ALL_BUGS = [...BUGS, ...REVERTS, ...BROKEN_GUARANTEES]

/** Returns the source of a bug's file with the bug. */
export function withBug(source: string, { file, correct, faulty }: SeededBug): string {
  const parts = source.split(correct)
  if (parts.length !== 2) throw new Error(`${file} must contain exactly once: ${correct}`)
  return parts.join(faulty)
}
