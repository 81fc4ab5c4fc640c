/**
 * The `program` health check: runs an operator-supplied program, and passes if it exits with 0. Runs for one service
 * never overlap, not even across address families or reloads.
 */
import type { RunProgram } from '../../../host/host.ts'
import type { ProgramFailure } from '../../../host/process/hook-program.ts'
import { withoutEcho } from '../../../base/secrets.ts'
import { escapeInvisible } from '../../../base/text.ts'
import { timedOut, type CheckSpec, type CheckResult } from '../../../host/checks/check-basics.ts'
import { checkedPort } from './checked-port.ts'
import { serviceName, type OwnService } from '../../../state/services/service.ts'

/** Time to wait for a killed program to exit. A process in uninterruptible sleep may never exit. */
const EXIT_WAIT_MS = 1_000
/** Maximum length of a failure reason, which includes the program's output. */
const WHY_CHARACTERS_MAX = 200
/** Start errors that are caused by resource limits, and say nothing about the server or the program. */
const RESOURCE_ERRORS = new Set(['EAGAIN', 'EMFILE', 'ENFILE', 'ENOMEM'])

interface Run {
  readonly result: Promise<CheckResult>
  /** Whether the process has outlived SIGKILL. */
  isStuck: boolean
}

export class ProgramCheck {
  readonly #nodeName: string
  readonly #runProgram: RunProgram
  /** Runs whose process has not exited, by service name. */
  readonly #runs = new Map<string, Run>()

  constructor(nodeName: string, run: RunProgram) {
    this.#nodeName = nodeName
    this.#runProgram = run
  }

  /** Runs the program after earlier runs for the service have ended. Never rejects. */
  async run(spec: CheckSpec, address: string, service: OwnService, signal: AbortSignal): Promise<CheckResult> {
    const name = serviceName(service)
    for (let other = this.#runs.get(name); other !== undefined; other = this.#runs.get(name)) {
      if (other.isStuck) return { outcome: 'failed', why: 'the previous run timed out and cannot be killed' }
      await other.result
    }
    if (signal.aborted) return { outcome: 'unknown', why: 'aborted' }
    const { command: path = '', args = [], timeoutMs } = spec
    const env = {
      DPR_HOOK: 'check',
      DPR_ADDRESS: address,
      DPR_PORT: String(checkedPort(spec, service).port),
      DPR_PROTOCOL: service.protocol,
      DPR_SERVICE: name,
      DPR_NODE: this.#nodeName,
    }
    const { promise: result, resolve } = Promise.withResolvers<CheckResult>()
    const run = { result, isStuck: false }
    this.#runs.set(name, run)
    const exited = this.#runProgram({ path, args, env, timeoutMs, signal, killsLeftovers: true })
    const timer = setTimeout(() => {
      run.isStuck = true
      resolve(timedOut(spec))
    }, timeoutMs + EXIT_WAIT_MS)
    const onExit = (failure: ProgramFailure | undefined): void => {
      clearTimeout(timer)
      this.#runs.delete(name)
      resolve(verdictOnExit(failure, spec))
    }
    void exited.then(onExit)
    return result
  }
}

function verdictOnExit(failure: ProgramFailure | undefined, spec: CheckSpec): CheckResult {
  if (failure === undefined) return { outcome: 'passed', answer: 'exit code 0' }
  const { errno = '', why } = failure
  if (RESOURCE_ERRORS.has(errno)) return { outcome: 'unknown', why: `cannot run the check (${errno})` }
  const hidden = why.replace(/(?<=: ).*/su, (output) => withoutEcho(output, spec.args ?? []))
  const line = escapeInvisible(hidden.replaceAll(/\s+/gu, ' '))
  const isTimeout = why.startsWith(timedOut(spec).why)
  return {
    outcome: 'failed',
    ...(isTimeout && { isTimeout }),
    why: line.length > WHY_CHARACTERS_MAX ? `${line.slice(0, WHY_CHARACTERS_MAX)}…` : line,
  }
}
