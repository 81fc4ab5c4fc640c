/** Finds the settings that the eBPF datapath does not support. */
import type { Config } from './keys.ts'

/**
 * Describes the settings that require the TUN datapath. Returns undefined if there are none, or if `datapath.engine` is
 * not `auto`.
 */
export function tunRequirement({ addressing, datapath }: Pick<Config, 'addressing' | 'datapath'>): string | undefined {
  const { engine: activeDatapath, workers, bypass } = datapath
  if (activeDatapath !== 'auto') return undefined
  const requirements = [
    addressing === 'nat' && 'addressing is nat',
    workers !== 'auto' && workers !== 1 && `datapath.workers is ${workers}`,
    !bypass && 'datapath.bypass is false',
  ].filter((requirement) => requirement !== false)
  return requirements.length === 0 ? undefined : `${requirements.join(' and ')}, which requires the TUN datapath`
}
