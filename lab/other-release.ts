/** Runs another release of DPR in a lab, with that release's defaults, for comparisons in the same run. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parse } from 'yaml'
import { inNamespace, runOk } from './command.ts'
import { hostConfig } from './files.ts'
import type { Lab } from './lab.ts'
import { SERVICE_PORT } from './spec.ts'

/** Generous, because a busy machine needs long to load a release from its sources. */
const INIT_TIMEOUT_MS = 240_000

/**
 * Starts a host's daemon with the services, policy and load source that the release's `dpr init` writes.
 * @param dpr absolute path of the release's `dpr` command
 */
export async function startOtherRelease(lab: Lab, name: string, dpr: string): Promise<void> {
  const host = lab.host(name)
  const { config, work } = lab.paths(name)
  const flags = ['--dir', work, '--name', name, '--node-address', host.address, '--services', `tcp/${SERVICE_PORT}`]
  await runOk(inNamespace(host.namespace, [dpr, 'init', ...flags]), { timeoutMs: INIT_TIMEOUT_MS })
  const written = parse(readFileSync(join(work, 'config.yaml'), 'utf8')) as Record<string, unknown>
  const { services, policy, capacity, load } = written
  writeFileSync(config, hostConfig({ ...lab.spec, overrides: { [name]: { services, policy, capacity, load } } }, host))
  // The wrapper gets this release's command line, and replaces its first word.
  await lab.startDaemon(name, ['sh', '-c', 'shift; exec "$0" "$@"', dpr])
}
