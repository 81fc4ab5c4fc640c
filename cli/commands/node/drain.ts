/** `dpr node drain`: stops new connections to this node and waits for the existing ones to finish. */
import type { AddressJson, StatusJson } from '../../../node/base/schema/control-api.ts'
import { setTimeout as sleep } from 'node:timers/promises'
import { Command, Flags } from '@oclif/core'
import { DRAIN_WAIT_MS, type DrainJson } from '../../../node/base/schema/drain-api.ts'
import { controlGet, controlPost } from '../../../node/interfaces/api/control-client.ts'
import { MOVE_TIMEOUT_MS_MAX } from '../../../node/base/config/floating-ip-keys.ts'
import { NodeError } from '../../../node/base/errors.ts'
import { duration, someOf } from '../../../node/base/format.ts'
import { timeLimit } from '../../quantities.ts'
import { socketFlags } from '../../socket-flags.ts'
import { jsonText } from '../../output.ts'

const POLL_MS = 500
/** The daemon first asks its peers, which may be unresponsive. */
const REQUEST_MS = 15_000
/**
 * Minimum time before the drain is reported as complete, because peers keep redirecting new connections to this node
 * until they learn of the drain.
 */
const PROPAGATION_MS = 1_000
/** Maximum wait for peers to take over this node's VIPs. If no peer takes over a VIP, this node keeps it. */
const HANDOVER_MS = 12_000

export default class NodeDrain extends Command {
  static override summary = 'Stop accepting new connections and wait for existing ones to finish.'
  static override description =
    "New connections go to other nodes, which also take over this node's VIPs. Existing connections continue. " +
    'Exits with 0 when no connections remain and all VIPs have moved. A timeout resets no connection. The node stays ' +
    'drained until dpr node undrain, even if this command is interrupted or times out, or the daemon restarts. It ' +
    'gets new connections again while no undrained node of a service is healthy.'
  static override examples = [
    '<%= config.bin %> node drain',
    '<%= config.bin %> node drain --timeout none',
    '<%= config.bin %> node drain --local-only',
  ]
  static override flags = {
    timeout: Flags.string({
      summary: 'how long to wait, such as 30s or 0s, or none for no limit; default: 5min',
      helpValue: 'TIME',
    }),
    'local-only': Flags.boolean({
      summary: "wait only for the local servers' connections, not for redirected connections and VIP failover",
    }),
    force: Flags.boolean({ summary: 'drain even if this is the last healthy node of a service' }),
    ...socketFlags,
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeDrain)
    const timeoutMs = flags.timeout === undefined ? DRAIN_WAIT_MS : timeLimit('timeout', flags.timeout)
    const startMs = performance.now()
    const endMs = startMs + timeoutMs
    const progress = flags.json ? undefined : progressOn(process.stdout)
    const awaited = (left: DrainJson) =>
      flags['local-only']
        ? { connections: left.local, untaken: [] }
        : { connections: left.local + left.redirected, untaken: left.untaken }
    let left = await requestDrain(flags.socket, flags.force)
    // With --force, the operator has accepted that this node may be the last one.
    const isNeeded = ({ lastResort }: DrainJson): boolean => lastResort !== undefined && !flags.force
    if (!flags.json && timeoutMs > 0)
      this.log(
        `waiting for connections ${timeoutMs === Infinity ? 'without a limit' : `for up to ${duration(timeoutMs)}`}`,
      )
    for (;;) {
      progress?.show(left)
      const forMs = performance.now() - startMs
      const { connections, untaken } = awaited(left)
      const isOver =
        connections === 0 &&
        !isNeeded(left) &&
        forMs >= PROPAGATION_MS &&
        !(await awaitsHandover(flags.socket, untaken, forMs))
      if (isOver || performance.now() >= endMs) break
      await sleep(Math.min(POLL_MS, endMs - performance.now()))
      left = await controlGet<DrainJson>(flags.socket, '/v1/drain')
      // Another command canceled the drain.
      if (!left.draining) break
    }
    progress?.end()
    if (flags.json) this.log(jsonText(left))
    if (!left.draining) {
      throw new NodeError('E_DRAIN_TIMEOUT', 'the drain was canceled by another command', {
        remedy: 'run dpr node drain again if the node should be drained',
      })
    }
    if (awaited(left).connections > 0 || isNeeded(left)) {
      const message = `${drainText(left)} after ${flags.timeout ?? duration(timeoutMs)}; the node stays drained, and no connection was reset`
      const remedy = 'do not stop this node or its servers before another node of the service is healthy and undrained'
      throw new NodeError('E_DRAIN_TIMEOUT', message, isNeeded(left) ? { remedy } : {})
    }
    if (awaited(left).untaken.length > 0) {
      throw new NodeError('E_DRAIN_TIMEOUT', `no peer has taken over ${left.untaken.join(', ')} yet`, {
        remedy:
          'before you shut down this host, wait until dpr status no longer lists them under "announces"; its warnings may say why',
      })
    }
    if (left.takers.length === 0 && left.announces.length > 0 && !flags['local-only'] && !flags.force) {
      throw new NodeError('E_DRAIN_TIMEOUT', `no peer is in service to take over ${someOf(left.announces)}`, {
        remedy: 'do not shut down this host before another node is healthy and undrained',
      })
    }
    if (left.lastResort) this.warn(`stopping this node or its servers causes an outage of ${someOf(left.lastResort)}`)
    else if (!flags.json) this.log('drain complete; run dpr node undrain to accept new connections again')
  }
}

export function requestDrain(socket: string, force = false): Promise<DrainJson> {
  return controlPost(socket, '/v1/drain', { force }, REQUEST_MS)
}

/** Whether to keep waiting for VIPs that no peer has taken over. A floating IP gets as long as its move takes. */
export async function awaitsHandover(socket: string, untaken: readonly string[], forMs: number): Promise<boolean> {
  if (untaken.length === 0 || forMs >= MOVE_TIMEOUT_MS_MAX) return false
  if (forMs < HANDOVER_MS) return true
  const { addresses } = await controlGet<StatusJson>(socket, '/v1/status')
  const isMoving = ({ address, floatingIp: ip, here, forMs: ownedMs }: AddressJson): boolean => {
    if (ip === undefined || !untaken.includes(address)) return false
    // An address that has just arrived here is about to move on. One that has left unobserved may still get packets.
    return ip.movingMs !== null || (here ? ownedMs - (ip.lastMoveMs ?? 0) < HANDOVER_MS : !ip.observed)
  }
  if (addresses.some(isMoving)) return true
  // A move may have ended since `untaken` was read, in which case the caller must read it again.
  return (await controlGet<DrainJson>(socket, '/v1/drain')).untaken.length < untaken.length
}

/** Displays drain progress. Rewrites a single line on a terminal, and prints one line per change otherwise. */
export interface DrainProgress {
  show(left: DrainJson): void
  /** Finishes the output and keeps the last line visible. */
  end(): void
}

export function progressOn(stream: { isTTY?: boolean; write(text: string): unknown }): DrainProgress {
  let last = ''
  return {
    show(left) {
      const text = drainText(left)
      if (text === last) return
      last = text
      stream.write(stream.isTTY === true ? `\r\x1b[K${text}` : `${text}\n`)
    },
    end() {
      if (last !== '' && stream.isTTY === true) stream.write('\n')
    },
  }
}

/** Formats the drain status, for example `12 local connections, 3 redirected; announces 10.1.0.101`. */
export function drainText({ local, redirected, announces, lastResort }: DrainJson): string {
  const addresses = announces.length === 0 ? '' : `; announces ${announces.join(', ')}`
  const serves = lastResort === undefined ? '' : `; serves ${someOf(lastResort)} as the last resort`
  return `${local} local ${local === 1 ? 'connection' : 'connections'}, ${redirected} redirected${addresses}${serves}`
}
