/** What the manual lets each step cost: moves of addresses and roles, and stalls of open connections. */
import { type Allowance, FAULT_ALLOWANCE } from '../../invariants/history.ts'
import type { Step, StepKind } from '../plan.ts'
import type { SiteSpec } from '../spec.ts'

/** Steps that no client should notice. */
const UNNOTICED: readonly StepKind[] = ['restart', 'reload', 'api-down', 'remove-service']
const PLANNED: readonly StepKind[] = [
  'restart',
  'reload',
  'remove-service',
  'drain',
  'deploy',
  'join',
  'stop',
  'switchover',
]
/** An address stays on a node whose server fails. */
const OF_SERVERS: readonly StepKind[] = ['dead-server', 'hung-server', 'switchover', 'old-primary', 'client-loss']

export function allowanceOf({ kind, node }: Step, { mode, datapath, hooks, nodes }: SiteSpec): Allowance {
  const isPlanned = PLANNED.includes(kind)
  if (UNNOTICED.includes(kind)) return { moves: { address: 0, role: 0 }, mayStall: false, isPlanned }
  // With hooks, neither half of a cluster may take a VIP.
  const stays = OF_SERVERS.includes(kind) || (kind === 'split' && hooks && nodes === 4)
  // A floating IP does not fail back.
  const address = stays ? 0 : mode === 'floating-ip' ? 1 : FAULT_ALLOWANCE.moves.address
  // A VIP's new owner forwards unknown packets to the kernel of the previous one.
  const keepsForwarding = (kind === 'crash' || kind === 'stall') && mode === 'floating-vip' && datapath === 'bpf'
  const isSeamless = kind === 'drain' || kind === 'deploy' || kind === 'join'
  return {
    moves: { ...FAULT_ALLOWANCE.moves, address },
    mayStall: !isSeamless && !keepsForwarding,
    isPlanned,
    ...(kind === 'drain' && { drained: node }),
    ...((kind === 'drain' || kind === 'deploy') && mode === 'floating-ip' && { yielding: node }),
  }
}
