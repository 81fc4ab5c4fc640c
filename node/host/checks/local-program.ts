/** Runs check programs and deploy commands so that no peer answers their connections in place of this host. */
import { closeSync, constants, openSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { CheckCgroup, type CheckScope } from '../../../datapath/kernel/check-cgroup.ts'
import { errnoOf } from '../../base/errors.ts'
import { runProgram, type HookProgram, type ProgramFailure } from '../process/hook-program.ts'

const EXIT_WAIT_MS = 500

export class LocalPrograms {
  readonly #cgroup = new CheckCgroup()
  readonly #running = new Set<Promise<unknown>>()

  /** Like `runProgram`. A program that cannot be kept local fails, because a pass would mean nothing. */
  async run(program: HookProgram, scope: CheckScope): Promise<ProgramFailure | undefined> {
    let cgroupFd: number
    try {
      cgroupFd = openSync(this.#cgroup.prepare(scope), constants.O_WRONLY)
    } catch (error) {
      const why = `cannot keep the check on this node (docs/local-clients.md): ${(error as Error).message}`
      return { why, errno: errnoOf(error) }
    }
    const run = runProgram({ ...program, cgroupFd }).finally(() => closeSync(cgroupFd))
    this.#running.add(run)
    return await run.finally(() => this.#running.delete(run))
  }

  /** Keeps the connections of this process and its children local until `close`. @throws Error if that is impossible */
  enter(scope: CheckScope): void {
    writeFileSync(this.#cgroup.prepare(scope), '0')
  }

  /** Call it after aborting the programs. */
  async close(): Promise<void> {
    // A process that is exiting can neither be moved out of the cgroup nor lets it be removed.
    await Promise.race([Promise.all(this.#running), sleep(EXIT_WAIT_MS, undefined, { ref: false })])
    this.#cgroup.close()
  }
}

/** Creates an empty cgroup for programs and removes it. @returns the reason if that is impossible */
export function readCgroupError(): string | undefined {
  const cgroup = new CheckCgroup()
  try {
    closeSync(openSync(cgroup.prepare({ addresses: [], except: [], udpPorts: [] }), constants.O_WRONLY))
    return undefined
  } catch (error) {
    return (error as Error).message
  } finally {
    cgroup.close()
  }
}
