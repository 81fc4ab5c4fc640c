/**
 * A setup is one way for clients to reach the servers: DPR, a dedicated load balancer, or direct. The same code
 * measures all setups, which keeps the comparison fair.
 *
 *   direct     client ─▶ router ─▶ h1, h2 or h3
 *   balancer   client ─▶ router ─▶ h4 ─▶ h1, h2 or h3; replies via h4 (IPVS: direct server return)
 *   DPR        client ─▶ router ─▶ h1, h2 or h3 ─▶ the same node or a peer; direct server return
 */
import type { Scope } from '../context.ts'
import { runOn, untilSucceeds } from '../labs.ts'
import type { Lab } from '../../lab.ts'
import type { LabHostPlan } from '../../spec.ts'

export const SERVERS = 3

/** The dedicated host of a load balancer, in the same segment as the servers. */
export const BALANCER = `h${SERVERS + 1}`

export interface Setup {
  readonly name: string
  readonly lab: Lab
  /** Addresses that the clients use in turn. */
  readonly addresses: readonly string[]
  /** The host that receives new connections to the first address. Absent if that is the server itself. */
  readonly forwarder?: string
  /** Description of the configuration, for the report. */
  readonly settings: readonly string[]
  /** Returns the reason why the setup cannot run here, if any. */
  missing?(): Promise<string | undefined>
  /** Returns when the setup accepts connections. Its changes to the hosts are undone when the scope ends. */
  start?(scope: Scope): Promise<void>
  /** Returns the total CPU time of the setup's processes. Absent if the kernel does all the work. */
  cpuSeconds?(): number
  /** Kills the forwarding process, and restarts it as a supervisor would. Absent if there is no such process. */
  readonly crash?: () => Promise<void>
  /**
   * Starts to watch a run. The returned function checks the path of its connections. Absent if only one host has the
   * address, so that any response proves the path.
   */
  watch?(): Promise<(connections: number) => Promise<{ problems: readonly string[]; redirected: number }>>
}

export function serversOf(lab: Lab): readonly LabHostPlan[] {
  return lab.hosts.slice(0, SERVERS)
}

/** Returns what all dedicated load balancers have in common. The VIP is not the host's own address, so it could move. */
export function onBalancer(lab: Lab) {
  const vip = lab.host(BALANCER).published[0]!
  return { lab, vip, addresses: [vip], forwarder: BALANCER, servers: serversOf(lab).map(({ address }) => address) }
}

/** Runs a command on a host, and another one that undoes it when the scope ends. */
export async function change(scope: Scope, lab: Lab, host: string, command: string, undo: string): Promise<void> {
  scope.defer(() => lab.exec(host, ['sh', '-c', undo]))
  await runOn(lab, host, ['sh', '-ec', command])
}

export function addVip(scope: Scope, lab: Lab, host = BALANCER, device = 'eth0'): Promise<void> {
  const address = `${onBalancer(lab).vip}/32 dev ${device}`
  return change(scope, lab, host, `ip address replace ${address}`, `ip address del ${address}`)
}

/** Waits until the client gets a response. @param hint returns details for the error message */
export function untilForwarding(lab: Lab, address: string, signal: AbortSignal, hint: () => string): Promise<void> {
  const get = `curl -sS -m 1 -o /dev/null http://${address}/`
  return untilSucceeds(lab, 'client', get, signal, () => `${address} does not respond: ${hint()}`)
}

/** The baseline for all other setups. */
export function directSetup(lab: Lab): Setup {
  const settings = ['each client connects to one server: the baseline without load balancing']
  return { name: 'direct', lab, addresses: serversOf(lab).map(({ address }) => address), settings }
}
