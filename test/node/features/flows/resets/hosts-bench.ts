/** The verdicts on dead hosts without a prober: the test supplies the results of the probes that are due. */
import type { Member } from '../../../../../gossip/types.ts'
import { DeadHosts, type DeadHostsInput } from '../../../../../node/features/flows/resets/dead-hosts.ts'
import { Hosts, type HostsInput } from '../../../../../node/features/reachability/hosts.ts'
import type { ClusterState } from '../../../../../node/state/cluster-state.ts'

type Input = Pick<HostsInput, 'members' | 'nowMs'> &
  Partial<HostsInput & DeadHostsInput> & {
    flowsAt?: (id: string) => number
    /** When this node took a floating IP from the last member. */
    failoverMs?: number
  }

export class HostsBench {
  readonly hosts = new Hosts()
  readonly deadHosts: DeadHosts
  #input: Input = { members: [], nowMs: 0 }
  #due: Member[] = []

  constructor(resetAfterMs: number) {
    const { hosts } = this
    const followHosts = ({ isStale }: ClusterState, isWanted: HostsInput['isWanted']): void => {
      this.#due = hosts.update({ pathReplyMs: () => 0, servesClients: () => false, ...this.#input, isStale, isWanted })
    }
    const nowMs = (): number => this.#input.nowMs
    this.deadHosts = new DeadHosts({ reachability: { hosts, followHosts }, resetAfterMs, emit: () => undefined, nowMs })
  }

  /** @returns the ids of the peers whose hosts must be probed */
  update(input: Input): string[] {
    const { members, nowMs, isStale = false, flowsAt = () => 1, failoverMs: sinceMs = -Infinity } = input
    const [self] = members
    const state = {
      known: members.map((member, index) => ({ id: member.record.id, index, member })),
      engine: { flowsByMember: members.map(({ record }) => flowsAt(record.id)) },
      addresses: sinceMs > 0 ? [{ receiver: self, vipOwners: [self], gone: members.at(-1), sinceMs }] : [],
      isStale,
      nowMs,
    }
    this.#input = input
    const usual = { flowMissesWait: false, hasUncountedClients: false, isRestarting: () => false }
    this.deadHosts.evaluate(state as unknown as ClusterState, { ...usual, ...input })
    return this.#due.map(({ record }) => record.id)
  }
}
