/**
 * The client's side of a deploy (node/features/maintenance/deploy/deploy.ts). It repeats its current step until the daemon reaches the next
 * phase. The repetition also shows the daemon that the client is alive, and lets the deploy survive a daemon restart.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { controlGet, controlPost } from './control-client.ts'
import type { DeployJson, DeployPhase, DeployStep } from '../../base/schema/deploy-api.ts'
import { DRAIN_WAIT_MS, type DrainJson } from '../../base/schema/drain-api.ts'
import type { ErrorCode } from '../../base/error-codes.ts'
import { NodeError, errnoOf } from '../../base/errors.ts'
import { duration, someOf } from '../../base/format.ts'

const POLL_MS = 250
/** How long the daemon may be unreachable, except while the command runs. */
const RESTART_MS = 60_000
/** Maximum length of a failure reason, so that it fits in a request body even if every character is escaped. */
const WHY_CHARACTERS_MAX = 140

const PROGRESS: Partial<Record<DeployPhase, string>> = {
  waiting: 'waiting for the turn',
  draining: 'draining',
  running: 'running the command',
  checking: 'waiting for healthy services',
  rejoining: 'undrained; waiting until peers can use this node',
}

export interface CommandResult {
  exitCode: number
  /** How the command ended, such as `exited with 1`. */
  text: string
}

export interface DeployDaemon {
  post: (body: {
    id: string
    step: DeployStep
    force: boolean
    services?: string[]
    why?: string
  }) => Promise<DeployJson>
  countLocal: () => Promise<number>
  pause: () => Promise<unknown>
  nowMs: () => number
}

export function daemonAt(socket: string): DeployDaemon {
  return {
    post: (body) => controlPost(socket, '/v1/deploy', body),
    countLocal: async () => (await controlGet<DrainJson>(socket, '/v1/drain')).local,
    pause: () => sleep(POLL_MS),
    nowMs: () => performance.now(),
  }
}

export interface DeployClientOptions extends DeployDaemon {
  /** Identifies this deploy. It must be unique. */
  id: string
  command: { run: () => Promise<CommandResult>; readonly interruptedBy: string | undefined }
  force: boolean
  services?: string[] | undefined
  /** After this wait for local connections, the command runs anyway. The default is to cancel after `DRAIN_WAIT_MS`. */
  drainMs?: number | undefined
  healthMs: number
  say: (text: string) => void
}

/** The output of `dpr node deploy --json`. */
export interface DeployResult extends DeployJson {
  /** Exit code of the command; null if it has not run. */
  commandExitCode: number | null
  /** Local connections that were still open when the command started; null if it has not run. */
  openConnections: number | null
}

export class DeployClient {
  readonly #options: DeployClientOptions
  #state: DeployJson | undefined
  #respondedMs = 0
  #ended: CommandResult | undefined
  #local = 0
  #said = ''

  constructor(options: DeployClientOptions) {
    this.#options = options
  }

  /** Undefined if the daemon has not accepted the deploy. */
  get result(): DeployResult | undefined {
    const commandExitCode = this.#ended?.exitCode ?? null
    const openConnections = this.#ended === undefined ? null : this.#local
    return this.#state && { ...this.#state, commandExitCode, openConnections }
  }

  /** @throws NodeError E_DEPLOY_COMMAND or E_DEPLOY_UNHEALTHY if the node stays drained, or another E_DEPLOY code */
  async run(): Promise<void> {
    try {
      await this.#prepare()
      await this.#runCommand()
      await this.#finish()
    } catch (error) {
      // If the daemon misses this, it notices that the steps have stopped.
      if (this.#state !== undefined) await this.#send('abort', error as Error).catch(() => undefined)
      const { services, phase } = this.#state ?? {}
      if (services === undefined || phase !== 'failed' || !(error instanceof NodeError)) throw error
      const remedy =
        `${someOf(services)} stays drained on this node and blocks other deploys: ` +
        'repair it with dpr node deploy, or run dpr node undrain'
      throw new NodeError(error.code, error.message, { remedy, cause: error })
    }
    const { staysDrained, warnings = [] } = this.#state!
    for (const warning of warnings) this.#say(`warning: ${warning}`)
    this.#say(staysDrained ? 'deploy complete; this node stays drained, as it was before' : 'deploy complete')
  }

  /** Gets the turn, drains the node and waits for its connections. */
  async #prepare(): Promise<void> {
    const { command, drainMs, countLocal, pause, nowMs } = this.#options
    const limitMs = drainMs ?? DRAIN_WAIT_MS
    const limit = limitMs === Infinity ? '' : `, for up to ${duration(limitMs)}`
    let step: DeployStep = 'drain'
    let drainedMs: number | undefined
    for (;;) {
      if (command.interruptedBy !== undefined)
        throw new NodeError('E_DEPLOY_CANCELED', `interrupted by ${command.interruptedBy} before the command`)
      const phase = await this.#send(step)
      if (phase === 'running') return
      if (phase === 'canceled' || phase === 'failed')
        throw new NodeError('E_DEPLOY_CANCELED', 'the deploy was canceled before the command')
      if (phase === 'waiting') [step, drainedMs] = ['drain', undefined]
      if (phase === 'drained' && step === 'drain') {
        drainedMs ??= nowMs()
        const local = await unlessUnreachable(countLocal())
        if (local !== undefined) this.#local = local
        const open = `${local} local ${local === 1 ? 'connection' : 'connections'}`
        const isLate = local !== undefined && nowMs() - drainedMs >= limitMs
        if (local && isLate && drainMs === undefined) throw timeoutError(open)
        if (local === 0 || isLate) step = 'run'
        if (local) this.#say(step === 'run' ? `timed out; continuing with ${open}` : `waiting for ${open}${limit}`)
      }
      if (phase === undefined) this.#refuseIfGone('E_DEPLOY_CANCELED')
      await pause()
    }
  }

  async #runCommand(): Promise<void> {
    const { command, pause } = this.#options
    const running = command.run().then((result) => (this.#ended = result))
    while (this.#ended === undefined) {
      await Promise.race([running, pause()])
      // The command may restart the daemon, and nothing that the daemon says can stop the command.
      await this.#send('run').catch(() => undefined)
    }
    this.#refuseIfUndrained()
    if (this.#ended.exitCode !== 0) throw new NodeError('E_DEPLOY_COMMAND', `the command ${this.#ended.text}`)
  }

  async #finish(): Promise<void> {
    const { command, healthMs, pause, nowMs } = this.#options
    const endMs = nowMs() + healthMs
    this.#respondedMs = nowMs()
    for (;;) {
      const phase = await this.#send('finish').catch((error: unknown) => {
        if (errnoOf(error) === 'E_DEPLOY_CANCELED') throw error
        throw new NodeError('E_DEPLOY_UNHEALTHY', (error as Error).message, { cause: error })
      })
      const { failure, waitingFor, advice, watchMs = 0 } = this.#state!
      if (phase === 'done') return
      this.#refuseIfUndrained()
      if (phase === 'failed') throw new NodeError('E_DEPLOY_UNHEALTHY', failure!)
      if (phase === undefined) this.#refuseIfGone('E_DEPLOY_UNHEALTHY')
      // After the undrain, the daemon ends the deploy within a minute, with or without the client.
      if (this.#state!.phase !== 'rejoining') {
        if (command.interruptedBy !== undefined)
          throw new NodeError(
            'E_DEPLOY_UNHEALTHY',
            `interrupted by ${command.interruptedBy} before the node was healthy`,
          )
        if (phase !== undefined && nowMs() >= endMs + watchMs)
          throw new NodeError(
            'E_DEPLOY_UNHEALTHY',
            `not healthy after ${duration(healthMs)}: ${waitingFor ?? 'no results yet'}${advice ? `; ${advice}` : ''}`,
          )
      }
      await pause()
    }
  }

  #refuseIfUndrained(): void {
    if (this.#state!.phase !== 'canceled') return
    throw new NodeError(
      'E_DEPLOY_CANCELED',
      `the node was undrained during the deploy; the command ${this.#ended!.text}`,
    )
  }

  #refuseIfGone(code: ErrorCode): void {
    const { nowMs, command } = this.#options
    if (nowMs() - this.#respondedMs < RESTART_MS && command.interruptedBy === undefined) return
    throw new NodeError(code, 'the daemon does not respond', { remedy: 'start the daemon, then check dpr status' })
  }

  /** @returns the phase, or undefined if the daemon has become unreachable since the first step */
  async #send(step: DeployStep, reason?: Error): Promise<DeployPhase | undefined> {
    const { post, force, services, nowMs } = this.#options
    const why = reason && { why: reason.message.replace(`; ${this.#state?.advice}`, '').slice(0, WHY_CHARACTERS_MAX) }
    const sent = post({ id: this.#options.id, step, force, ...(services && step === 'drain' && { services }), ...why })
    const state = await (this.#state === undefined ? sent : unlessUnreachable(sent))
    if (state === undefined) return undefined
    this.#state = state
    this.#respondedMs = nowMs()
    const { phase, waitingFor } = state
    const detail = waitingFor === null || phase === 'draining' || phase === 'rejoining' ? '' : `: ${waitingFor}`
    if (PROGRESS[phase] !== undefined) this.#say(`${PROGRESS[phase]}${detail}`)
    return phase
  }

  #say(text: string): void {
    if (text !== this.#said) this.#options.say(text)
    this.#said = text
  }
}

function timeoutError(open: string): NodeError {
  return new NodeError('E_DRAIN_TIMEOUT', `${open} after ${duration(DRAIN_WAIT_MS)}; the command did not run`, {
    remedy: 'use --timeout TIME to run the command anyway after that time, or --timeout none to wait without a limit',
  })
}

function unlessUnreachable<T>(response: Promise<T>): Promise<T | undefined> {
  return response.catch((error: unknown) => {
    if (errnoOf(error) === 'E_SOCKET_UNREACHABLE' || errnoOf(error) === 'E_CONTROL_FAILED') return undefined
    throw error
  })
}
