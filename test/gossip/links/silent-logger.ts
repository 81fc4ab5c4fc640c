/** A libp2p logger that discards everything. */
import type { Logger } from '@libp2p/interface'

export const silent: Logger = Object.assign(() => undefined, {
  error: () => undefined,
  trace: () => undefined,
  enabled: false,
  newScope: () => silent,
})
