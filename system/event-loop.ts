/** Splits long work on the main thread, so that gossip and timers run in between. */

/** Calls back after the event loop has run its timers and I/O. One `setImmediate` from an I/O callback precedes both. */
export function afterIo(callback: () => unknown): void {
  setImmediate(() => setImmediate(callback))
}

export function yieldToIo(): Promise<void> {
  return new Promise(afterIo)
}
