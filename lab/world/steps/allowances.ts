/** What the manual lets each step cost: failed connects, moves of addresses and roles, and stalls of open connections. */
import { type Guarantee, GUARANTEES } from '../../invariants/guarantees.ts'
import { type Allowance, FAULT_ALLOWANCE } from '../../invariants/history.ts'
import type { Step, StepKind } from '../plan.ts'
import { canAsk } from '../sides.ts'
import type { Site } from '../site.ts'
import { addressesOf, nodesOf, type SiteSpec } from '../spec.ts'

/** The row of the guarantees for each kind of step. */
export const ROWS: Readonly<Record<StepKind, keyof typeof GUARANTEES>> = {
  restart: 'unnoticed',
  'restart-all': 'unnoticed',
  reload: 'unnoticed',
  'remove-service': 'unnoticed',
  'api-down': 'unnoticed',
  'api-wrong': 'unnoticed',
  join: 'maintenance',
  drain: 'maintenance',
  deploy: 'maintenance',
  reassign: 'host',
  stop: 'stop',
  'stop-all': 'stop',
  switchover: 'switchover',
  'old-primary': 'switchover',
  'power-loss': 'host',
  'power-all': 'host',
  isolation: 'host',
  'carrier-loss': 'host',
  'no-transmit': 'port',
  'no-receive': 'port',
  'dead-port': 'port',
  'split-switch': 'port',
  crash: 'daemon',
  stall: 'daemon',
  'dead-server': 'server',
  'hung-server': 'hungServer',
  'dead-router': 'router',
  'client-loss': 'router',
  'packet-loss': 'loss',
  jitter: 'loss',
  gossip: 'gossip',
  'gossip-and-ping': 'gossip',
  partition: 'partition',
  split: 'partition',
  partial: 'partition',
  'one-way': 'partition',
  'blind-partition': 'blindPartition',
}

const PLANNED: readonly StepKind[] = [
  'restart',
  'restart-all',
  'reload',
  'remove-service',
  'drain',
  'deploy',
  'join',
  'stop',
  'stop-all',
  'switchover',
]

/** Returns the guarantee for each service. Call it when the step has just taken effect. */
export function guaranteesOf({ kind, node }: Step, site: Site): (service: string) => Guarantee {
  const { spec, history } = site.world
  const holds = (prefix: string): boolean => addressesOf(spec).some((one) => history.holderOf(prefix + one) === node)
  const isDaemon = ROWS[kind] === 'daemon'
  const row = isDaemon && spec.mode === 'floating-ip' && holds('') ? 'leasedDaemon' : ROWS[kind]
  const isActive = isDaemon && spec.database === 'active-passive' && holds('db at ')
  // The gates close with the stop, and open when the nodes have undone their host changes.
  if (kind === 'stop-all') return (service) => GUARANTEES[service === 'db' ? 'switchover' : row]
  const databaseRow = isActive ? 'leasedDaemon' : ((row === 'partition' ? separationOf(site) : undefined) ?? row)
  const stickyRow = row === 'port' ? 'stickyPort' : row
  return (service) => GUARANTEES[service === 'db' ? databaseRow : service === 'ftp' ? stickyRow : row]
}

/** Returns the row for a network that separates an entry node from the database's primary or active node. */
function separationOf(site: Site): keyof typeof GUARANTEES | undefined {
  const { spec, history, topology } = site.world
  const cuts = addressesOf(spec).flatMap((address) => {
    const primary = history.holderOf(`db at ${address}`)
    const entries = nodesOf(spec).filter(
      ({ name, publicAddress }) =>
        spec.mode === 'anycast' || publicAddress === address || name === history.holderOf(address),
    )
    return entries.flatMap(({ name }) =>
      primary === undefined || name === primary || topology.cooperate(name, primary) ? [] : canAsk(site, name, primary),
    )
  })
  if (cuts.length === 0) return undefined
  return cuts.includes(true) ? 'lostPathToPrimary' : 'lostPrimary'
}

export function allowanceOf(step: Step, { mode, datapath }: SiteSpec): Allowance {
  const { kind, node } = step
  const row = ROWS[kind]
  const { moves } = GUARANTEES[row]
  // A VIP's new owner forwards unknown packets to the kernel of the previous one.
  const keepsForwarding = row === 'daemon' && mode === 'floating-vip' && datapath === 'bpf'
  return {
    moves: {
      address: mode === 'floating-ip' && row !== 'blindPartition' ? Math.min(moves, 1) : moves,
      role: row === 'unnoticed' ? 0 : FAULT_ALLOWANCE.moves.role,
    },
    mayStall: !keepsForwarding && !['unnoticed', 'maintenance', 'gossip', 'partition'].includes(row),
    isPlanned: PLANNED.includes(kind),
    ...(kind === 'drain' && { drained: node }),
    ...((kind === 'drain' || kind === 'deploy') && mode === 'floating-ip' && { yielding: node }),
  }
}
