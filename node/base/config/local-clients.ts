/** Whether a node treats its local clients like other clients (docs/local-clients.md). Pure. */
import type { Config, ConfigFile } from './keys.ts'

export type LocalClientKeys = Partial<Pick<Config, 'localClients' | 'localClientsFallback' | 'kubernetes'>>

/** Whether the key is in force. On Kubernetes, kube-proxy decides instead. */
export function placesLocalClients({ localClients, localClientsFallback, kubernetes }: LocalClientKeys): boolean {
  return localClients === true && localClientsFallback === undefined && kubernetes === undefined
}

/** Returns why local clients stay on their node although the configuration lets them leave; undefined if they do not. */
export function localClientsObstacle(
  { localClients, localClientsFallback, kubernetes }: LocalClientKeys,
  hasBpf: boolean,
): string | undefined {
  if (localClients !== true || kubernetes !== undefined) return undefined
  return hasBpf ? localClientsFallback : 'this node does not use the eBPF datapath'
}

/** A shared document cannot add a program, so the file has all of them. */
export function hasCheckPrograms({ services, checks = {} }: Pick<ConfigFile, 'services' | 'checks'>): boolean {
  return [...services.map(({ check }) => check), ...Object.values(checks)].some((check) => check?.type === 'program')
}
