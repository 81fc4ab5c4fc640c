/** Keeps the request timeouts of the provider clients from failing a test on an overloaded machine. */
import { Socket } from 'node:net'
import { beforeEach, vi } from 'vitest'

/** The shortest timeout of a request or hook. A test that waits for a timeout configures a shorter one. */
const TIMEOUT_MS_MIN = 5_000
const NEVER_MS = 2 ** 31 - 1

/** Disables long timers and the idle timeouts of sockets, for the tests of the calling file or `describe`. */
export function disableRequestTimeouts(): void {
  beforeEach(() => {
    const [signalAfter, runAfter] = [AbortSignal.timeout.bind(AbortSignal), setTimeout]
    const spies = [
      vi
        .spyOn(AbortSignal, 'timeout')
        .mockImplementation((ms) => (ms < TIMEOUT_MS_MIN ? signalAfter(ms) : new AbortController().signal)),
      vi
        .spyOn(globalThis, 'setTimeout')
        .mockImplementation((run, ms = 0, ...rest) => runAfter(run, ms < TIMEOUT_MS_MIN ? ms : NEVER_MS, ...rest)),
      vi.spyOn(Socket.prototype, 'setTimeout').mockReturnThis(),
    ]
    return () => {
      for (const spy of spies) spy.mockRestore()
    }
  })
}
