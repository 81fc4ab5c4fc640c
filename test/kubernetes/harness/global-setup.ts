/** Fetches the programs and builds DPR once, for all test files of a run. */
import { mkdtempSync, rmSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { TestProject } from 'vitest/node'
import { CADDY } from '../../../lab/conda-programs.ts'
import { findHelm, HELM_MISSING } from '../../../lab/package/helm.ts'
import type { buildKubernetesArtifacts, KubernetesArtifacts } from '../../../lab/package/kubernetes.ts'
import { fetchPrograms, missingInstaller } from './programs.ts'

declare module 'vitest' {
  export interface ProvidedContext {
    /** The build, or the reason why the tests cannot run. */
    kubernetes: KubernetesArtifacts | string
  }
}

export default async function setUp(project: TestProject): Promise<(() => void) | undefined> {
  const installer = missingInstaller()
  if (installer !== undefined || findHelm() === undefined) {
    project.provide('kubernetes', installer === undefined ? HELM_MISSING : `needs ${installer} to fetch Kubernetes`)
    return undefined
  }
  await fetchPrograms()
  // A running test is in a namespace without a route to the internet.
  CADDY.fetch()
  // Node.js must load the build itself, because vitest lacks `import.meta.resolve` in a global setup.
  const packaging = createRequire(import.meta.url)('../../../lab/package/kubernetes.ts') as {
    buildKubernetesArtifacts: typeof buildKubernetesArtifacts
  }
  const directory = mkdtempSync(join(tmpdir(), 'dpr-kubernetes-artifacts-'))
  const remove = (): void => rmSync(directory, { recursive: true, force: true })
  try {
    project.provide('kubernetes', await packaging.buildKubernetesArtifacts({ directory, isFast: true }))
  } catch (error) {
    remove()
    throw error
  }
  return remove
}
