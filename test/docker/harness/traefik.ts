/** Builds an image from conda-forge's Traefik, which is fetched once. */
import { globSync } from 'node:fs'
import { dirname } from 'node:path'
import { TRAEFIK } from '../../../lab/conda-programs.ts'
import type { DockerSite } from './site.ts'

export async function importTraefik(site: DockerSite, image: string): Promise<void> {
  const directory = dirname(TRAEFIK.fetch())
  // A position-independent program needs the loader, even without any library.
  const loader = globSync('lib{,64}/ld-linux-*', { cwd: '/' }).join(' ')
  await site.each((engine) =>
    engine.sh(`tar -chC '${directory}' traefik -C / ${loader} | docker import -c 'ENTRYPOINT ["/traefik"]' - ${image}`),
  )
}
