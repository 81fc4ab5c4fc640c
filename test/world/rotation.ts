/** Rotates the cluster key of a simulated cluster, as `dpr config rotate-cluster-key` does. */
import { RotationCoordinator, type RotationOptions } from '../../node/features/configuration/rotation/coordinator.ts'
import type { Relayed, RotationMember, RotationRequest } from '../../node/features/configuration/rotation/messages.ts'
import type { Cluster } from './cluster.ts'
import { OPERATOR } from './documents.ts'

export const KEY_FILE = '/etc/dpr/cluster.key'

export function relay(c: Cluster, by: string, id: string, request: RotationRequest): Promise<Relayed> {
  return c.post(by, 'cluster-key/relay', { id, ...request })
}

export async function rotate(c: Cluster, by: string, options: Partial<RotationOptions> & { without?: string } = {}) {
  const members = () => c.get<RotationMember[]>(by, 'cluster-key/members')
  const listed = await members()
  return new RotationCoordinator({
    members,
    ask: (id, request) => relay(c, by, id, request),
    sleep: (ms) => c.pass(ms),
    key: OPERATOR,
    listed,
    confirmed: listed.flatMap(({ name, id }) => (name === options.without ? [] : id)),
    force: false,
    dryRun: false,
    ...options,
  }).run()
}

export async function conditionsOn(c: Cluster, name: string): Promise<string[]> {
  return (await c.status(name)).conditions.map(({ code }) => code).filter((code) => /key|^config-/u.test(code))
}
