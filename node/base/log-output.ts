/**
 * Non-blocking log writer. A paused pager, a hung log collector or a frozen disk must not block the daemon, or its peers
 * would declare it dead. Lines that cannot be written yet wait in a bounded queue, which drops its oldest lines when it
 * is full. A line whose write fails is dropped too. A later line reports the number of dropped lines.
 */
const QUEUE_BYTES_MAX = 1_048_576
/** Retry interval while the target is busy. */
const RETRY_MS = 20
/** Interval of the attempts to report dropped lines while writes fail and nothing else is logged. */
const REPORT_RETRY_MS = 1_000
/** How long to wait at exit: `STUCK_MS` if the target has stopped taking lines, and `SLOW_MS` if it is only slow. */
const STUCK_MS = 500
const SLOW_MS = 3_000

export interface LogOutput {
  /** Accepts one complete line, including the trailing newline. */
  write(line: string): void
  /** Flushes the queue for up to a few seconds, as long as the target makes progress. Call just before the exit. */
  flushAtExit(): void
}

/** The destination of the lines. No method blocks. */
export interface LogTarget {
  /** Offers a line, or the rest of one. @returns how many bytes were taken or have failed; 0 if the target is busy */
  write(bytes: Buffer): number
  /** For each line that has ended since the last call, in order, whether it was written. */
  results(): boolean[]
}

/** A clock whose `wait` blocks the thread. */
export interface BlockingClock {
  nowMs(): number
  wait(ms: number): void
}

const shared = new Int32Array(new SharedArrayBuffer(4))
const REAL_TIME: BlockingClock = {
  nowMs: () => performance.now(),
  wait: (ms) => void Atomics.wait(shared, 0, 0, ms),
}

/** @param describeLoss formats the line that reports dropped lines */
export function createOutput(target: LogTarget, describeLoss: (lines: number) => string, clock = REAL_TIME): LogOutput {
  const queue: Buffer[] = []
  let queuedBytes = 0
  /** What the target has not yet taken of the current line. */
  let rest: Buffer = Buffer.alloc(0)
  /** For each line without a result, how many lines are lost if it fails: 1, or the number in a report. */
  const pending: number[] = []
  let lost = 0
  let timer: NodeJS.Timeout | undefined
  let isBusy = false

  const collect = (): void => {
    for (const isWritten of target.results()) {
      const lines = pending.shift()!
      if (!isWritten) lost += lines
    }
  }
  /** Writes until the queue is empty or the target is busy. @returns whether the target made progress */
  const pump = (mayReport: boolean): boolean => {
    const before = pending.length
    collect()
    let hasProgress = pending.length < before
    for (;;) {
      if (rest.length === 0) {
        const isReport = mayReport && lost > 0
        const next = isReport ? Buffer.from(describeLoss(lost)) : queue.shift()
        if (next === undefined) break
        rest = next
        pending.push(isReport ? lost : 1)
        if (isReport) [lost, mayReport] = [0, false]
        else queuedBytes -= next.length
      }
      const taken = target.write(rest)
      if (taken === 0) break
      rest = rest.subarray(taken)
      hasProgress = true
    }
    collect()
    return hasProgress
  }
  const run = (mayReport: boolean): void => {
    clearTimeout(timer)
    pump(mayReport)
    isBusy = rest.length > 0
    // A stuck target must not keep an otherwise idle process alive.
    if (pending.length > 0) timer = setTimeout(() => run(queue.length > 0), RETRY_MS).unref()
    else if (lost > 0) timer = setTimeout(() => run(true), REPORT_RETRY_MS).unref()
  }
  return {
    write(line) {
      const bytes = Buffer.from(line)
      queue.push(bytes)
      for (queuedBytes += bytes.length; queuedBytes > QUEUE_BYTES_MAX; lost++) queuedBytes -= queue.shift()!.length
      // Leave the line to the scheduled retry, which avoids a failed write for every line.
      if (!isBusy) run(true)
    },
    flushAtExit() {
      const endMs = clock.nowMs() + SLOW_MS
      let stuckMs = clock.nowMs() + STUCK_MS
      for (pump(true); pending.length > 0 && clock.nowMs() < Math.min(stuckMs, endMs);) {
        clock.wait(1)
        if (pump(queue.length > 0)) stuckMs = clock.nowMs() + STUCK_MS
      }
    },
  }
}
