/** Matches nodes against the `nodes` and `backups` of a service. */

interface Labeled {
  readonly name?: string
  readonly labels?: Readonly<Record<string, string>> | undefined
}
type Selectors = readonly string[] | undefined

export function selects({ nodes, backups = [] }: { nodes?: Selectors; backups?: Selectors }, node: Labeled): boolean {
  return nodes === undefined || [nodes, backups].some((some) => some.some((selector) => matches(selector, node)))
}

/** @param selector a node name, or a label as `KEY=VALUE` */
export function matches(selector: string, { name, labels = {} }: Labeled): boolean {
  const [key, value] = selector.split('=') as [string, string?]
  return value === undefined ? key === name : Object.hasOwn(labels, key) && labels[key] === value
}
