/** `dpr node stop`: drains the node, hands over its VIPs and reverts all changes to the host. */
import { dirname } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { Command, Flags } from '@oclif/core'
import type { StopJson } from '../../../node/schema/control-api.ts'
import type { DrainJson } from '../../../node/schema/drain-api.ts'
import { controlGet, controlPost } from '../../../node/api/control-client.ts'
import { NodeError, errnoOf } from '../../../node/errors.ts'
import { dnsWaitOn, waitForDns } from '../../dns-wait.ts'
import { milliseconds } from '../../quantities.ts'
import { socketFlags } from '../../socket-flags.ts'
import { drainText, progressOn } from './drain.ts'
import { jsonText } from '../../output.ts'

const POLL_MS = 200
/** Time allowed after the drain for the daemon to hand over its VIPs and revert its host changes. */
const UNDO_MS = 45_000

export default class NodeStop extends Command {
  static override summary = 'Drain this node and stop the daemon.'
  static override description =
    'Drains the node, waits for its connections (at most exits.drainTimeoutMs or --timeout), hands over its VIPs, ' +
    'and reverts all changes to the host. If no daemon is running, waits for the connections that the kernel still ' +
    'handles and cleans up after the last daemon. Exits with 0 if no connections were dropped.'
  static override examples = [
    '<%= config.bin %> node stop',
    '<%= config.bin %> node stop --timeout 5min',
    '<%= config.bin %> node stop --wait-for-dns',
    '<%= config.bin %> node stop --no-drain',
  ]
  static override flags = {
    timeout: Flags.string({ summary: 'how long to wait for connections, such as 30s or 5min', helpValue: 'TIME' }),
    'no-drain': Flags.boolean({ summary: 'do not wait for connections', exclusive: ['timeout'] }),
    'wait-for-dns': Flags.boolean({
      summary: "first wait until DNS failover has removed this node's IPs and their TTL has passed",
      exclusive: ['no-drain'],
    }),
    'dns-ttl': Flags.string({
      summary: "TTL to wait for; default: the record's TTL, or 60s with a hook",
      helpValue: 'TIME',
      dependsOn: ['wait-for-dns'],
    }),
    ...socketFlags,
  }

  readonly #log = { info: () => undefined, warn: (_fields: object, message: string) => this.warn(message) }

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeStop)
    const { socket } = flags
    const params = drainParameters(flags['no-drain'], flags.timeout)
    const { answerUnlessGone } = await import('../../../node/daemon/stopped-host.ts')
    const { isInstanceAlive } = await import('../../../node/process/single-instance.ts')
    if (flags['wait-for-dns']) {
      const ttlMs = flags['dns-ttl'] === undefined ? undefined : milliseconds('dns-ttl', flags['dns-ttl'])
      const say = flags.json ? () => undefined : (text: string) => this.log(text)
      await answerUnlessGone(() => waitForDns(dnsWaitOn(socket), ttlMs, say))
    }
    const ask = () => answerUnlessGone(() => controlPost<StopJson>(socket, '/v1/stop', params))
    // It is not an error if no daemon is running.
    let asked = await ask()
    let left = asked === undefined ? await this.#finished(dirname(socket), params.drainMs, flags.json) : undefined
    // A daemon may have started in the meantime.
    if (asked === undefined && (await isInstanceAlive())) asked = await ask()
    if (asked !== undefined) left = await this.#follow(socket, asked, flags.json)
    const wasLeft = await this.#undone(dirname(socket))
    if (flags.json) this.log(jsonText({ daemon: asked !== undefined, left: left ?? null }))
    else this.log(resultText(asked !== undefined, wasLeft))
    if (left !== undefined && left.untaken.length > 0) this.warn(`no peer has taken over ${left.untaken.join(', ')}`)
    if (left !== undefined && left.local + left.redirected > 0)
      throw new NodeError('E_STOP_CUT', `dropped: ${drainText(left)}`)
  }

  /** Polls a stopping daemon until its socket is gone. @returns the last drain status */
  async #follow(socket: string, { drainMs }: StopJson, isQuiet: boolean): Promise<DrainJson | undefined> {
    const progress = isQuiet ? undefined : progressOn(process.stdout)
    const endMs = performance.now() + drainMs + UNDO_MS
    let last: DrainJson | undefined
    while (performance.now() < endMs) {
      try {
        last = await controlGet<DrainJson>(socket, '/v1/drain')
        progress?.show(last)
      } catch (error) {
        if (!['E_SOCKET_UNREACHABLE', 'E_CONTROL_FAILED'].includes(errnoOf(error) ?? '')) throw error
        if (errnoOf(error) === 'E_SOCKET_UNREACHABLE') break
      }
      await sleep(POLL_MS)
    }
    progress?.end()
    return last
  }

  /**
   * Waits for the connections that the kernel still handles after the daemon has exited.
   * @returns the remaining connections, if any
   */
  async #finished(directory: string, drainMs: number | undefined, isQuiet: boolean): Promise<DrainJson | undefined> {
    const { waitForConnections } = await import('../../../node/daemon/stopped-host.ts')
    const progress = isQuiet ? undefined : progressOn(process.stdout)
    const local = await waitForConnections(directory, this.#log, drainMs, (count) =>
      progress?.show(withoutDaemon(count)),
    )
    progress?.end()
    return local === 0 ? undefined : withoutDaemon(local)
  }

  /** Reverts the host changes that a killed or failed daemon left behind. */
  async #undone(runtimeDirectory: string): Promise<boolean> {
    const { undoStoppedHost } = await import('../../../node/daemon/stopped-host.ts')
    return undoStoppedHost(runtimeDirectory, this.#log, UNDO_MS)
  }
}

function withoutDaemon(local: number): DrainJson {
  const nobody = { redirected: 0, announces: [], untaken: [], takers: [] }
  return { draining: true, forMs: null, stopping: true, ended: true, local, ...nobody }
}

function drainParameters(noDrain: boolean, timeout: string | undefined): { drainMs?: number } {
  if (noDrain) return { drainMs: 0 }
  return timeout === undefined ? {} : { drainMs: Math.round(milliseconds('timeout', timeout)) }
}

function resultText(daemonRan: boolean, wasLeft: boolean): string {
  if (daemonRan) return 'daemon stopped; all changes to the host were reverted'
  return wasLeft ? 'no daemon was running; its leftover changes to the host were reverted' : 'no daemon is running'
}
