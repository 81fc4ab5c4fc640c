/** Runs a load generator and records its output: which requests failed, and when. */
import type { Lab } from '../../lab/lab.ts'
import type { LoadFailure, LoadSecond, LoadSummary } from '../../lab/load/report.ts'
import { startLoad, type LoadProcess } from '../../lab/load/clients.ts'

export interface RecordedLoad {
  readonly process: LoadProcess
  readonly seconds: LoadSecond[]
  readonly failures: LoadFailure[]
  summary: LoadSummary | undefined
  /** Tells the load generator to start nothing new, and waits for its last words, for `timeoutMs` at most. */
  end(timeoutMs?: number): Promise<void>
}

export function recordLoad(lab: Lab, args: readonly string[], { mustKeepRate = false } = {}): RecordedLoad {
  const recorded: RecordedLoad = {
    seconds: [],
    failures: [],
    summary: undefined,
    process: startLoad(
      lab,
      args,
      (line) => {
        if (line.type === 'second') recorded.seconds.push(line)
        else if (line.type === 'failure') recorded.failures.push(line)
        else if (line.type === 'summary') recorded.summary = line
      },
      mustKeepRate,
    ),
    end: (timeoutMs = 20_000) => recorded.process.stop(timeoutMs),
  }
  return recorded
}
