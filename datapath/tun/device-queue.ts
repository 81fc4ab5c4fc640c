/**
 * Monitors overflows of the TUN device's queues. Worker 0 records the number of dropped frames. A worker whose own
 * queue is overloaded drops some new flows (load shedding, shedding.ts). The kernel counts drops per device and not per
 * queue, so a worker that keeps up with its own queue ignores the drop counter.
 */
import { COUNTER, DROP, type SharedCounters } from '../counters.ts'
import { SHEDDING_WINDOW_MS, type Shedding } from '../rules/shedding.ts'
import { BATCH_FRAMES } from './packet-loop.ts'

/** Interval for reading the drop counter while there is traffic but no overload. */
const DEVICE_DROPS_MS = 1_000
/**
 * If the worker has not polled its queue for this long, the frames in the queue are treated as late. The value is above
 * the worker's longest poll timeout and below the client's SYN retransmission timeout (RFC 6298, 2.1: 1 s).
 */
export const LATE_MS = 750

export interface DeviceQueueOptions {
  device: string
  shedding: Shedding
  /** Counters of all workers; this worker's are at `index`. Worker 0 counts the device's drops. */
  shared: readonly SharedCounters[]
  index: number
  /** Reads the device's drop counter. */
  dropped: (device: string) => number
}

export class DeviceQueue {
  readonly #options: DeviceQueueOptions
  readonly #dropped: (device: string) => number
  #askedMs = 0
  #batchesThen = 0
  #droppedThen = 0
  /** Frames read since the drop counter was last checked, and whether any batch was full in that time. */
  #framesRead = 0
  #isBusy = false
  /** Time of the worker's last poll. */
  #polledMs = Infinity

  constructor(options: DeviceQueueOptions) {
    this.#options = options
    this.#dropped = options.dropped
  }

  /**
   * Records a poll of the queue.
   * @param isWaiting whether frames are queued; they may have arrived at any time since the previous poll
   */
  notePoll(isWaiting: boolean, nowMs: number): void {
    if (nowMs - this.#polledMs > LATE_MS) this.#options.shedding.isLate = isWaiting
    this.#polledMs = nowMs
  }

  /** Records the size of a batch that was read. */
  read(frames: number): void {
    this.#framesRead += frames
    if (frames >= BATCH_FRAMES) this.#isBusy = true
    else this.#options.shedding.isLate = false
  }

  tick(nowMs: number): void {
    const { device, shedding, shared, index } = this.#options
    const isPressed = this.#isBusy || shedding.isActive
    if (nowMs - this.#askedMs < (isPressed ? SHEDDING_WINDOW_MS : DEVICE_DROPS_MS)) return
    // A single queue cannot have overflowed without a full batch, so path probes rarely cause a read.
    if (shared.length === 1 && !isPressed && this.#framesRead < BATCH_FRAMES) return
    const isLead = index === 0
    if (!isLead && !isPressed) {
      // Drops counted so far belong to other queues. Exclude them in case this queue overflows later.
      this.#droppedThen = Math.max(this.#droppedThen, shared[0]!.values[DROP['device-queue-full']]!)
      this.#begin(nowMs)
      shedding.adapt(0, 0)
      return
    }
    let batches = 0
    for (const { values } of isLead ? shared : [shared[index]!]) batches += values[COUNTER.batches]!
    if (batches === this.#batchesThen) {
      // The workers read no frames, so the queue cannot have overflowed. Relax load shedding without reading the drop
      // counter.
      if (shedding.isActive) {
        this.#begin(nowMs)
        shedding.adapt(0, 0)
      }
      return
    }
    this.#batchesThen = batches
    const dropped = this.#dropped(device)
    shedding.adapt(this.#framesRead, this.#isBusy ? dropped - this.#droppedThen : 0)
    this.#droppedThen = dropped
    if (isLead) shared[index]!.values[DROP['device-queue-full']] = dropped
    this.#begin(nowMs)
  }

  #begin(nowMs: number): void {
    this.#askedMs = nowMs
    this.#framesRead = 0
    this.#isBusy = false
  }
}
