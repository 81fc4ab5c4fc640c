/** What a node needs to treat its local clients like other clients (docs/local-clients.md). */
import type { Config } from './keys.ts'

/** Returns why local clients always stay on their node; undefined if they do not. */
export function localClientsObstacle(
  { localClients }: Pick<Config, 'localClients'>,
  hasBpf: boolean,
): { why: string; remedy: string } | undefined {
  const setKey = 'set localClients: true'
  if (hasBpf) return localClients ? undefined : { why: 'localClients is off', remedy: `${setKey} and reload` }
  const remedy = `use the eBPF datapath (docs/datapaths.md)${localClients ? '' : `, and ${setKey}`}`
  return { why: 'this node does not use the eBPF datapath', remedy }
}
