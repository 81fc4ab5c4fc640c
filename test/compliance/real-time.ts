/** Real-time waiting for the compliance suites: polling with a timeout. */
import { eventually } from '../patience.ts'

const POLL_MS = 5

const pass = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

export const realTime = {
  pass,
  until: async (what: string, condition: () => boolean, withinMs?: number): Promise<void> => {
    await eventually(what, condition, Boolean, { ...(withinMs === undefined ? {} : { withinMs }), everyMs: POLL_MS })
  },
}
