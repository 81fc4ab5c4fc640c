/**
 * Finds the addresses that had traffic, and have had none since they moved to this node. A router or provider may still
 * send their packets to the previous node, which no probe shows on the last node or from inside the LAN.
 */
import type { Member } from '../../../../gossip/types.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { latestSighting } from '../../../state/floating-ips.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'
import type { AddressProbes } from './address-probes.ts'
import type { EntryReports } from './entry-reports.ts'
import { BATCH_MAX } from './messages.ts'
import { entryNodeOf } from './probe-plan.ts'
import type { TrafficLog } from './traffic-log.ts'

/** AWS delivers packets about 6 s after it has confirmed a move. */
const SILENT_MS = 10_000
/** The previous node must have served a client this shortly before its report, and a dead one reported this recently. */
const SERVED_MS = 2_500
const REPORTED_MS = 40_000

interface Arrived {
  vip: AnnouncedAddress
  sinceMs: number
  hadTraffic: boolean
  /** The number of packets that the datapath had handled. */
  packets: number
}

export class MovedAddresses {
  readonly #traffic: Pick<TrafficLog, 'seenMs'>
  readonly #reports: Pick<EntryReports, 'ask' | 'latest'>
  readonly #probes: Pick<AddressProbes, 'hasAnswered'>
  /** The last entry node of each address, and whether packets have arrived at any receiver of a floating IP. */
  #before = new Map<string, { entry: Member | undefined; wasProven: boolean }>()
  #followed: object | undefined
  readonly #arrived = new Map<string, Arrived>()

  constructor(
    traffic: Pick<TrafficLog, 'seenMs'>,
    reports: Pick<EntryReports, 'ask' | 'latest'>,
    probes: Pick<AddressProbes, 'hasAnswered'>,
  ) {
    this.#probes = probes
    this.#traffic = traffic
    this.#reports = reports
  }

  /** Call it once per second. */
  follow(clusterState: ClusterState): void {
    const { addresses, membershipState } = clusterState
    if (membershipState !== this.#followed) this.#noteMoves(clusterState)
    this.#followed = membershipState
    for (const [address, { vip, sinceMs, packets }] of this.#arrived) {
      if (vip.isFloatingIp === true) continue
      // Packets of open connections are not counted by address.
      const hasPackets = addresses.length === 1 && packetsOf(clusterState) > packets
      if (hasPackets || this.#traffic.seenMs(address) >= Math.min(sinceMs, vip.sinceMs)) this.#arrived.delete(address)
    }
  }

  conditions({ config, nowMs }: ClusterState): Condition[] {
    const silent = this.#arrived
      .values()
      .filter(({ hadTraffic, sinceMs }) => hadTraffic && nowMs - sinceMs >= SILENT_MS)
    return silent.toArray().map(({ vip: { address, isFloatingIp }, sinceMs }) => {
      const cause = isFloatingIp
        ? 'the provider confirmed the move, but may not have made it'
        : 'the router may not have followed'
      const text = `${address} had traffic, but none has arrived since it moved to ${config.name}: ${cause}`
      return { code: 'address-silent', subject: address, text, sinceMs }
    })
  }

  #noteMoves(clusterState: ClusterState): void {
    const { addresses, members, nowMs } = clusterState
    const before = this.#before
    this.#before = new Map()
    for (const vip of addresses.filter(({ own }) => own === undefined)) {
      const { address, isFloatingIp } = vip
      const { entry: previous, wasProven = false } = before.get(address) ?? {}
      const entry = entryNodeOf(vip)
      const isProven = isFloatingIp === true && latestSighting(address, members)?.isProven === true
      this.#before.set(address, { entry: entry ?? previous, wasProven: wasProven || isProven })
      if (entry?.self !== true || isProven) this.#arrived.delete(address)
      else if (!this.#arrived.has(address) && (wasProven || previous?.self === false)) {
        const arrived = { vip, sinceMs: nowMs, hadTraffic: wasProven, packets: packetsOf(clusterState) }
        this.#arrived.set(address, arrived)
        const peer = members.find(({ record }) => record.id === previous?.record.id)
        if (this.#arrived.size <= BATCH_MAX) void this.#learnTraffic(arrived, peer)
      }
    }
    for (const address of this.#arrived.keys()) if (!this.#before.has(address)) this.#arrived.delete(address)
  }

  async #learnTraffic(arrived: Arrived, previous: Member | undefined): Promise<void> {
    const { address } = arrived.vip
    if (previous?.status === 'alive') await this.#reports.ask(previous, address)
    const report = this.#reports.latest(address)
    if (arrived.vip.isFloatingIp === true) {
      // The receiver's own probes prove a move, unless the cloud has no hairpinning. An idle address then stays silent.
      const wasIdle =
        report !== undefined && previous?.status !== 'dead' && (report.servedAgoMs ?? Infinity) > REPORTED_MS
      arrived.hadTraffic &&= !wasIdle || this.#probes.hasAnswered(address)
      return
    }
    const ageMaxMs = previous?.status === 'left' ? SERVED_MS : REPORTED_MS
    arrived.hadTraffic =
      report?.isSteady === true && report.servedAgoMs! < SERVED_MS && arrived.sinceMs - report.atMs < ageMaxMs
  }
}

function packetsOf({ engine: { counters } }: ClusterState): number {
  return counters.packetsLocal + counters.packetsMac + counters.packetsIpip + counters.packetsNat
}
