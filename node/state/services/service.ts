/** A service: the unit of configuration, routing, health and display (docs/services.md). */
import type { ServiceRecord } from '../../../gossip/types.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import type { PortRange } from '../../base/config/ports.ts'
import { matches, selects } from '../../base/config/selectors.ts'

type ServiceEntry = ConfigFile['services'][number]

/** An entry of `services` in the configuration, with its name and ports resolved. All other keys are passed through. */
export interface Service extends Omit<ServiceEntry, 'name' | 'port' | 'ports'> {
  /** Identifies the service on all nodes: the configured name, or a default such as `tcp/80`. */
  readonly name: string
  /** The first port, which health checks use by default. */
  readonly port: number
  readonly ports: readonly PortRange[]
  /** Set if a source reports the healthy backend nodes. They replace `nodes`, health checks and gossip. */
  readonly hasBackends?: true
  /** Set if the service has been removed, and stays only for its connections. */
  readonly isWithdrawn?: true
  /** Set while a shared document changes the service (staged.ts). The other keys then describe this backend node. */
  readonly transition?: ServiceTransition
}

interface ServiceTransition {
  /** The definition by which this node places new flows. */
  readonly entry: Service
  /** The ports of this node's server. */
  readonly ports: readonly PortRange[]
  /** The port to which the gate translates. */
  readonly targetPort: number | undefined
  /** The names that the service may have in the other stage, most likely first. */
  readonly names: readonly string[]
  /** Those `names` that no service has in this stage. */
  readonly aliases: readonly string[]
  /** Whether the ports are new. Their flows stay local and untranslated, as without DPR. */
  readonly isLocal: boolean
  /** Whether both definitions are single-primary. The primary then keeps its role until it has switched itself. */
  readonly isExclusive: boolean
  /** Whether the old or the new definition has a gate. */
  readonly hasGate: boolean
  /** Whether the two definitions may select different nodes. */
  readonly isReselected: boolean
}

/** Returns the definition by which this node places a service's new flows. */
export function entryOf(service: Service): Service {
  return service.transition?.entry ?? service
}

/** Returns the first value that is found under a name of the service, which may be changing. */
export function byAnyName<T>({ name, transition }: Service, find: (name: string) => T | undefined): T | undefined {
  return transition === undefined ? find(name) : transition.names.map(find).find((value) => value !== undefined)
}

/** Backend nodes by name. With numbers of endpoints, connections are spread over those instead of by the policy. */
export type Backends = ReadonlyMap<string, { readonly endpoints?: number }>

/** One port of a service, or a port that is not tied to a service. */
export type OwnService = Pick<Service, 'protocol' | 'port'> & { readonly name?: string }

export type Health = ServiceRecord['health']
const WORST: readonly Health[] = ['refused', 'failing', 'healthy']

export function worstOf(some: readonly Health[]): Health {
  return WORST.find((one) => some.includes(one)) ?? 'healthy'
}

export function serviceName({ name, protocol, port }: OwnService): string {
  return name ?? `${protocol}/${port}`
}

/** The properties of a node that `nodes` selects by. */
export interface Selectable {
  readonly name: string
  readonly labels?: Readonly<Record<string, string>> | undefined
}

/**
 * Whether a node runs the service: the service has no `nodes`, or an entry of `nodes` or `backups` matches the node's
 * name or a label.
 * @param backends required for a service that has them
 */
export function runsOn(service: Pick<Service, 'nodes' | 'backups'>, node: Selectable, backends?: Backends): boolean {
  if (backends !== undefined) return backends.has(node.name)
  return selects(service, node)
}

/** Returns a node's position in the order of `nodes` and then `backups`. A node that matches both is a regular node. */
export function rankOf({ nodes, backups = [] }: Pick<Service, 'nodes' | 'backups'>, node: Selectable) {
  const [regular, backup] = [nodes ?? [], backups].map((some) => some.findIndex((selector) => matches(selector, node)))
  const isBackup = regular! < 0 && backup! >= 0
  return { isBackup, rank: isBackup ? (nodes?.length ?? 1) + backup! : Math.max(0, regular!) }
}

/** Whether each node checks the health of the service itself, and advertises it to its peers. */
export function isGossiped({ hasBackends }: Service): boolean {
  return hasBackends !== true
}

/** Returns the ports that are not part of a range. A server must listen on them, whereas it opens range ports on demand. */
export function singlePorts({ ports }: Pick<Service, 'ports'>): number[] {
  return ports.flatMap(({ first, last }) => (first === last ? first : []))
}
