/** Finds the socket of the container engine, and detects when a connection to it would start Docker. */
import { exists as isThere, withoutBlocking } from '../../../system/files/reads.ts'
import { systemctl } from '../../../system/linux/systemd-scope.ts'

const DOCKER = '/var/run/docker.sock'
const PODMAN = '/run/podman/podman.sock'
const SYSTEMCTL_TIMEOUT_MS = 2_000

export function defaultSocket(env: NodeJS.ProcessEnv, exists: (path: string) => boolean = isThere): string {
  return /^unix:\/\/(\/.+)$/u.exec(env['DOCKER_HOST'] ?? '')?.[1] ?? [DOCKER, PODMAN].find(exists) ?? DOCKER
}

/**
 * Whether systemd holds the socket for a stopped dockerd. Podman is exempt, because it is meant to start on demand.
 * @throws Error after a timeout, which does not show that dockerd runs
 */
export async function wouldStartDocker(socket: string, exists: (path: string) => boolean = isThere): Promise<boolean> {
  if (![socket, `/var${socket}`].includes(DOCKER) || !(await withoutBlocking(() => exists('/run/systemd/system'))))
    return false
  const { stdout: states, killed } = await systemctl(
    ['is-active', 'docker.socket', 'docker.service'],
    SYSTEMCTL_TIMEOUT_MS,
  )
  if (killed) throw new Error('systemctl does not respond, so the state of docker.service is unknown')
  return /^active\n(?:inactive|deactivating|failed)\n/u.test(states)
}
