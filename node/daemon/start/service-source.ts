/** Loads the source of services and VIPs that replaces those of the configuration file. */
import type { SourceOptions, ServiceSource } from '../../features/kubernetes/daemon-interface.ts'

/** Returns the configured source, if there is one. Its code is loaded only then. */
export async function createServiceSource(options: SourceOptions): Promise<ServiceSource | undefined> {
  if (options.config.kubernetes === undefined) return undefined
  const { KubernetesSource } = await import('../../features/kubernetes/source.ts')
  return new KubernetesSource(options)
}
