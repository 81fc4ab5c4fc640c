/** Changes the configuration of all hosts of a lab. */
import { writeFileSync } from 'node:fs'
import { hostConfig } from './files.ts'
import type { Lab } from './lab.ts'
import { labHosts, type LabSpec, labSpec, type LabSpecOptions } from './spec.ts'
import { controlPost } from '../node/interfaces/api/control-client.ts'

const RELOAD_TIMEOUT_MS = 30_000

type Sections = Readonly<Record<string, unknown>>

/** Overrides that give every host of a lab these sections. */
export function onEveryHost(options: LabSpecOptions, sections: Sections): LabSpec['overrides'] {
  return Object.fromEntries(labHosts(labSpec(options)).map(({ name }) => [name, sections]))
}

/** Reloads every daemon with the lab's configuration, of which `changed` replaces some sections. */
export async function reconfigure(lab: Lab, changed: Sections): Promise<void> {
  const spec = { ...lab.spec, overrides: onEveryHost(lab.spec, changed) }
  await Promise.all(
    lab.hosts.map((host) => {
      const { config, socket } = lab.paths(host.name)
      writeFileSync(config, hostConfig(spec, host))
      return controlPost(socket, '/v1/reload', {}, RELOAD_TIMEOUT_MS)
    }),
  )
}
