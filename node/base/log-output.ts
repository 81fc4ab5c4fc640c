/**
 * Non-blocking log writer. A paused pager or a hung log collector must not block the daemon, or its peers would declare
 * it dead. Lines that cannot be written yet wait in a bounded queue. If the queue is full, lines are dropped, and one
 * later line reports their count. Node.js's own streams are unsuitable: a pipe stream queues without limit and loses
 * the queue at exit, and writes through the thread pool keep the process from exiting.
 */
import { writeSync } from 'node:fs'
import { errnoOf } from './errors.ts'

const QUEUE_BYTES_MAX = 1_048_576
/** Retry interval while the pipe is full. */
const RETRY_MS = 20
/**
 * How long to wait at exit for the process that reads the log: `STUCK_READER_MS` if it has stopped reading, and
 * `SLOW_READER_MS` if it is only slow.
 */
const STUCK_READER_MS = 200
const SLOW_READER_MS = 3_000

/** Accepts complete lines, including the trailing newline. */
export interface LineSink {
  write(line: string): void
}

export interface LogOutput extends LineSink {
  /** Flushes the queue for up to a few seconds, as long as the reader makes progress. Call from the `exit` handler. */
  flushAtExit(): void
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

/**
 * @param descriptor a non-blocking descriptor; a blocking file or terminal also works
 * @param describeLoss formats the line that reports dropped lines
 */
export function createOutput(
  descriptor: number,
  describeLoss: (lines: number) => string,
  clock = REAL_TIME,
): LogOutput {
  const queue: Buffer[] = []
  let queuedBytes = 0
  let lost = 0
  let isBroken = false
  let timer: NodeJS.Timeout | undefined

  const enqueue = (bytes: Buffer): void => {
    queue.push(bytes)
    queuedBytes += bytes.length
  }
  /** Writes until the queue is empty or the descriptor would block. */
  const pump = (): 'done' | 'waiting' => {
    for (let head = queue[0]; head !== undefined; head = queue[0]) {
      const written = tryWrite(descriptor, head)
      if (written === 'would block') return 'waiting'
      if (written === 'broken') {
        // The reader is gone or the disk is full, so the error cannot be reported anywhere.
        isBroken = true
        queue.length = 0
        return 'done'
      }
      queuedBytes -= written
      if (written < head.length) queue[0] = head.subarray(written)
      else queue.shift()
      if (queue.length === 0 && lost > 0) {
        enqueue(Buffer.from(describeLoss(lost)))
        lost = 0
      }
    }
    return 'done'
  }
  const pumpLater = (): void => {
    timer = setTimeout(() => {
      timer = undefined
      if (pump() === 'waiting') pumpLater()
    }, RETRY_MS)
    // A stuck reader must not keep an otherwise idle process alive.
    timer.unref()
  }
  return {
    write(line) {
      const bytes = Buffer.from(line)
      if (isBroken) return
      if (queuedBytes + bytes.length > QUEUE_BYTES_MAX) {
        lost++
        return
      }
      enqueue(bytes)
      // If a retry is already scheduled, the pipe is full. Let the retry write this line, which avoids a failed write
      // for every line.
      if (timer === undefined && pump() === 'waiting') pumpLater()
    },
    flushAtExit() {
      const endMs = clock.nowMs() + SLOW_READER_MS
      let stuckMs = clock.nowMs() + STUCK_READER_MS
      for (let before = queuedBytes; pump() === 'waiting'; before = queuedBytes) {
        if (queuedBytes < before) stuckMs = clock.nowMs() + STUCK_READER_MS
        if (clock.nowMs() >= Math.min(stuckMs, endMs)) return
        clock.wait(1)
      }
    },
  }
}

function tryWrite(descriptor: number, bytes: Buffer): number | 'would block' | 'broken' {
  try {
    return writeSync(descriptor, bytes)
  } catch (error) {
    return errnoOf(error) === 'EAGAIN' ? 'would block' : 'broken'
  }
}
