/**
 * A setup is one way for clients to reach the servers: DPR, a dedicated load balancer, or direct. The same code
 * measures all setups, which keeps the comparison fair.
 *
 *   direct     client ─▶ router ─▶ h1, h2 or h3
 *   balancer   client ─▶ router ─▶ h4 ─▶ h1, h2 or h3; replies via h4 (IPVS: direct server return)
 *   DPR        client ─▶ router ─▶ h1, h2 or h3 ─▶ the same node or a peer; direct server return
 */
import { runOk } from '../../command.ts'
import type { Lab } from '../../lab.ts'
import type { LabHostPlan } from '../../spec.ts'
import { untilTrue } from '../../waiting.ts'

export const SERVERS = 3

export interface Setup {
  readonly name: string
  readonly lab: Lab
  /** Addresses that clients are told, and use in turn. */
  readonly addresses: readonly string[]
  /** The host that new connections to the first address meet first; undefined: that of the server itself. */
  readonly forwarder: string | undefined
  /** Settings about which an expert would ask. */
  readonly settings: readonly string[]
  /** Returns why the setup cannot run here, in words for a table; undefined: it can. */
  missing(): Promise<string | undefined>
  /** Starts the setup. Returns when connections can be opened through it. */
  start(signal: AbortSignal): Promise<void>
  /** Ends the setup and takes back what it changed on the hosts. Once more is no error. */
  stop(): Promise<void>
  /** CPU time of the setup's own processes since they began; null: it has none, all its work is the kernel's. */
  cpuSeconds(): number | null
  /** Ends what forwards by a KILL, and returns when its supervisor has started it anew; null: there is no process to kill. */
  readonly crash: (() => Promise<void>) | null
  /**
   * Watches a run; the function that it returns is asked afterwards which way the connections went. Needless where the address
   * is on one host only, and an answer therefore proves it.
   */
  watch?(): Promise<(connections: number) => Promise<Witness>>
}

export interface Witness {
  /** Reasons why the connections did not go the way that they are said to; empty if they did. */
  readonly problems: readonly string[]
  /** Share of the connections that the host which they reached first sent on. */
  readonly redirected: number
}

export function serversOf(lab: Lab): readonly LabHostPlan[] {
  return lab.hosts.slice(0, SERVERS)
}

/** Host of a balancer, which has it for itself, in the segment of the servers, with an address that clients are told. */
export const BALANCER = `h${SERVERS + 1}`

/** The address that clients are told: not the host's own, so that it could move to another balancer. */
export function balancerAddress(lab: Lab): string {
  return lab.host(BALANCER).published[0]!
}

export async function addAddress(lab: Lab): Promise<void> {
  await runOk(['ip', '-n', lab.namespace(BALANCER), 'address', 'replace', `${balancerAddress(lab)}/32`, 'dev', 'eth0'])
}

/** Takes the address from the balancer's host. That has nothing else to do: whatever it still holds for a balancer goes. */
export async function removeAddress(lab: Lab): Promise<void> {
  await lab.exec(BALANCER, ['ip', 'address', 'del', `${balancerAddress(lab)}/32`, 'dev', 'eth0'])
}

const FORWARDING_MS = 10_000

/** Waits until a client gets an answer through the balancer. @param words of whoever should forward, for the error */
export async function untilForwarding(lab: Lab, signal: AbortSignal, words: () => string): Promise<void> {
  const argv = ['curl', '-sS', '-m', '1', '-o', '/dev/null', `http://${balancerAddress(lab)}/`]
  const answers = async (): Promise<boolean> => {
    const { code, stderr } = await lab.exec('client', argv)
    if (code === 0) return true
    throw new Error(`${stderr.trim()}; ${words()}`)
  }
  await untilTrue(`${balancerAddress(lab)} responds`, answers, FORWARDING_MS, signal)
}

/** Addresses of the servers: `10.1.0.1`, … */
export function serverAddresses(lab: Lab): string[] {
  return serversOf(lab).map(({ address }) => address)
}

/** Setup with nobody in between: every client knows a server. All others are measured against it. */
export class DirectSetup implements Setup {
  readonly name = 'direct'
  readonly lab: Lab
  readonly addresses: readonly string[]
  readonly forwarder = undefined
  readonly settings = ['each client connects to one server: the baseline without load balancing']
  readonly crash = null

  constructor(lab: Lab) {
    this.lab = lab
    this.addresses = serverAddresses(lab)
  }

  async missing(): Promise<undefined> {
    return undefined
  }

  async start(): Promise<void> {}

  async stop(): Promise<void> {}

  cpuSeconds(): null {
    return null
  }
}
