/** Detects DPR's container image outside Kubernetes. There, only a start of the container should start the daemon. */
import { existsSync } from 'node:fs'

export const START_CONTAINER = "start or restart DPR's container"

export function isInOwnContainer(): boolean {
  return existsSync('/usr/lib/dpr/entrypoint') && process.env['KUBERNETES_SERVICE_HOST'] === undefined
}
