/**
 * The field names of datapath.bin. The file is read by the next daemon, which may be of an older or newer release, so
 * three fields are stored under other names than they have in memory.
 */
import type { HandoffFlows } from '../../datapath/flows/transfer.ts'
import type { Snapshot } from '../../datapath/snapshot.ts'

interface Contents {
  snapshot: Snapshot
  flows: readonly HandoffFlows[]
}

const IN_MEMORY = { address: 'entryNode', table: 'hashTable', flows: 'vip' } as const satisfies {
  address: keyof Snapshot['addresses'][number]
  table: keyof Snapshot['tables'][number]
  flows: keyof HandoffFlows
}
type Names = Record<keyof typeof IN_MEMORY, string>
const IN_FILE: Names = { address: 'home', table: 'fallback', flows: 'published' }

export const toFileNames = (contents: Contents): unknown => translate(contents, IN_MEMORY, IN_FILE)
export const fromFileNames = (stored: unknown): unknown => translate(stored as Contents, IN_FILE, IN_MEMORY)

function translate({ snapshot, flows, ...rest }: Contents, from: Names, to: Names): unknown {
  const renamed = (items: readonly object[], kind: keyof Names): object[] =>
    items.map((item) =>
      Object.fromEntries(Object.entries(item).map(([key, value]) => [key === from[kind] ? to[kind] : key, value])),
    )
  const [addresses, tables] = [renamed(snapshot.addresses, 'address'), renamed(snapshot.tables, 'table')]
  return { ...rest, snapshot: { ...snapshot, addresses, tables }, flows: renamed(flows, 'flows') }
}
