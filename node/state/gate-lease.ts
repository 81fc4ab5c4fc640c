/**
 * The two ends of a gate's lease (docs/design/primary.md#enforcement). A host's eBPF programs accept connections until
 * the lease ends, so its peers must select no other node before that. Pure.
 *
 *   last renewal ────────────────── lease ──────────────────▶ gate closes
 *        └─ detection ─▶ dead ────────────────── lease ──────────────────▶ peers select another node
 */
import type { Member } from '../../gossip/types.ts'
import { gateLeaseMs, needsDaemon } from '../base/config/gates.ts'
import type { Config } from '../base/config/keys.ts'
import { runsOn, type Service } from './services/service.ts'

/** The gate's clock rounds a lease up by at most 1.1 s. Only a crash is detected faster than that. */
const CRASH_MARGIN_MS = 1_500

/** Whether a service that does not fail closed needs a lease all the same, because a peer could become a second writer. */
export function mayGetSuccessor(service: Service, members: readonly Member[]): boolean {
  return needsDaemon(service) && members.some(({ self, record }) => !self && runsOn(service, record))
}

/** Returns for how long after its death a peer keeps its last verdicts and roles, if its host is up. */
export function peerLeaseMs({ record, deadReason }: Member, config: Pick<Config, 'exits'>): number {
  if (record.roles === undefined) return config.exits.restartLeaseMs
  return gateLeaseMs(config) + (deadReason === 'daemon-only' ? CRASH_MARGIN_MS : 0)
}

/** Whether a peer has gates that accept connections while its daemon hangs. The TUN datapath hangs with the daemon. */
export function acceptsWithoutDaemon({ record }: Member): boolean {
  return record.roles !== undefined && record.localClients === true
}
