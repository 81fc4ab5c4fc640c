/** Builds an image from conda-forge's Traefik, which is fetched once. */
import { existsSync, globSync } from 'node:fs'
import { homedir } from 'node:os'
import { dirname, join } from 'node:path'
import { isInstalled, runOk } from '../../../lab/command.ts'
import type { DockerSite } from './site.ts'

const PREFIX = join(homedir(), '.cache/dpr/traefik')
const CACHED = join(PREFIX, 'bin/traefik')

export function canRunTraefik(): boolean {
  return existsSync(CACHED) || isInstalled('micromamba')
}

export async function importTraefik(site: DockerSite, image: string): Promise<void> {
  if (!existsSync(CACHED))
    await runOk(['micromamba', 'create', '-qy', '-p', PREFIX, '-c', 'conda-forge', 'traefik=3.7'], {
      timeoutMs: 500_000,
    })
  // A position-independent program needs the loader, even without any library.
  const loader = globSync('lib{,64}/ld-linux-*', { cwd: '/' }).join(' ')
  await site.each((engine) =>
    engine.sh(
      `tar -chC '${dirname(CACHED)}' traefik -C / ${loader} | docker import -c 'ENTRYPOINT ["/traefik"]' - ${image}`,
    ),
  )
}
