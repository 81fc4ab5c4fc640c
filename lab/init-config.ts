/** The balancing configuration that `dpr init` writes, for labs that must measure the defaults. */
import { writeFileSync } from 'node:fs'
import { hostConfig } from './files.ts'
import type { Lab } from './lab.ts'
import { labHosts, type LabSpec, labSpec, type LabSpecOptions, SERVICE_PORT } from './spec.ts'
import { controlPost } from '../node/interfaces/api/control-client.ts'

const RELOAD_TIMEOUT_MS = 30_000

type Sections = Readonly<Record<string, unknown>>

/**
 * A copy, because `lab` may not import `cli`. A test compares it with the output of `dpr init`.
 */
export const INIT_SECTIONS: Sections = {
  services: [{ protocol: 'tcp', port: SERVICE_PORT }],
  policy: { name: 'above-average', tolerance: 0.05 },
  capacity: 1,
  load: { source: 'requests' },
}

/** Overrides that give every host of a lab these sections. */
export function onEveryHost(options: LabSpecOptions, sections: Sections): LabSpec['overrides'] {
  return Object.fromEntries(labHosts(labSpec(options)).map(({ name }) => [name, sections]))
}

/** Reloads every daemon with the sections of `dpr init`, of which `changed` replaces some. */
export async function reconfigure(lab: Lab, changed: Sections): Promise<void> {
  const spec = { ...lab.spec, overrides: onEveryHost(lab.spec, { ...INIT_SECTIONS, ...changed }) }
  await Promise.all(
    lab.hosts.map((host) => {
      const { config, socket } = lab.paths(host.name)
      writeFileSync(config, hostConfig(spec, host))
      return controlPost(socket, '/v1/reload', {}, RELOAD_TIMEOUT_MS)
    }),
  )
}
