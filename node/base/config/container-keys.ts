/** The keys that tie a service to its local containers (docs/design/containers.md). */
import { z } from 'zod'
import { key } from './key-notes.ts'
import * as a from './values.ts'

const LABELS_MAX = 8
const LABEL = /^(?!label=)[!-<>-~]{1,255}=[!-~](?:[ -~]{0,254})$/u
/** The size of `sun_path` without its NUL (unix(7)). */
const SOCKET_BYTES_MAX = 107
const error = `use 1 to ${LABELS_MAX} container labels as KEY=VALUE, such as [com.docker.compose.service=web]`

/** Returns the `KEY=VALUE` labels of a `containers` key. */
export function containerLabels(containers: string | readonly string[] = []): readonly string[] {
  return typeof containers === 'string' ? [containers] : containers
}

export function labelKey(label: string): string {
  return label.split('=', 1)[0]!
}

function areValid(labels: readonly string[]): boolean {
  return labels.length > 0 && labels.length <= LABELS_MAX && labels.every((label) => LABEL.test(label))
}

export const containersSchema = key(
  z
    .union([z.string(), z.array(z.string({ error }))], { error })
    .refine((given) => areValid(containerLabels(given)), { error, abort: true })
    .refine((given) => new Set(containerLabels(given).map(labelKey)).size === containerLabels(given).length, {
      error: 'list each label key once, because one container must have all of the labels',
    })
    .describe(`\`KEY=VALUE\`, or a list of 1 to ${LABELS_MAX}`)
    .optional(),
  {
    otherwise: 'none',
    is:
      'the node serves the service only while a local [container](../design/containers.md) with all of these labels ' +
      'is running, is not being stopped, and passes its HEALTHCHECK if it has one. May differ between nodes',
  },
)

export const dockerSchema = a.section({
  socket: key(
    a.path
      .refine((path) => Buffer.byteLength(path) <= SOCKET_BYTES_MAX, {
        error: `use a path of at most ${SOCKET_BYTES_MAX} bytes, because Unix socket paths are limited`,
      })
      .describe('absolute path')
      .optional(),
    {
      otherwise: 'a `unix://` path in `DOCKER_HOST`, else `/var/run/docker.sock`, else `/run/podman/podman.sock`',
      is: 'API socket of Docker or Podman. DPR only reads from it, and only if a service has `containers`',
      reload: true,
    },
  ),
})
