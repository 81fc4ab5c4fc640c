/** Builds the Kubernetes artifacts of the working tree for this machine, for tests that install them. */
import { mkdirSync, mkdtempDisposableSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { packChart, writeManifest } from './chart.ts'
import { currentBuild } from './commit.ts'
import { packImage } from './image.ts'
import { buildProgram, MACHINES } from './tree.ts'

/** Paths of the image archive, the Helm chart and the plain manifest. */
export interface KubernetesArtifacts {
  image: string
  chart: string
  manifest: string
}

export async function buildKubernetesArtifacts(options: {
  directory: string
  isFast: boolean
}): Promise<KubernetesArtifacts> {
  const { directory, isFast } = options
  const build = currentBuild()
  const machine = MACHINES.find(({ node }) => node === process.arch)!
  mkdirSync(directory, { recursive: true })
  const chart = packChart(directory, build)
  const manifest = writeManifest(chart)
  using work = mkdtempDisposableSync(join(tmpdir(), 'dpr-program-'))
  return { image: await packImage(directory, await buildProgram(work.path), machine, build, isFast), chart, manifest }
}
