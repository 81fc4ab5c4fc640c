/**
 * Turns termination signals and a closed stdout or stderr into an AbortSignal, so that a lab can clean up before exit.
 */

export function endSignal(): AbortSignal {
  const controller = new AbortController()
  const end = () => controller.abort()
  // Use `on`, not `once`, so that a second Ctrl-C does not interrupt the cleanup.
  for (const name of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.on(name, end)
  for (const stream of [process.stdout, process.stderr]) {
    // Remove oclif's listener, which rethrows every error except EPIPE. A closed terminal reports EIO.
    stream.removeAllListeners('error')
    stream.on('error', end)
  }
  return controller.signal
}
