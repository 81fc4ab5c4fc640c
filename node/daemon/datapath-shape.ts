/**
 * Checks the content of datapath.bin, because the packet thread trusts its snapshots and flows. Any release may have
 * written the file, so unknown fields are kept, and a field that is added here must be optional. Flags can have any
 * value, and the host setup checks the plan.
 */
import { z } from 'zod'
import type { Snapshot } from '../../datapath/snapshot.ts'

/** Later snapshots count on from the saved version, and the datapath ignores them if the number stops growing. */
const VERSION_MAX = 2 ** 48
/** The MTU sizes a buffer. This is far above that of any link. */
const MTU_MAX = 2 ** 20
/** As in the eBPF layout, which the daemon must not import. A test compares the two. */
const SERVICE_SLOTS = 2_048

/** Unlike `z.number()`, this allows Infinity. */
const number = z.custom<number>((value) => typeof value === 'number')
const [u8, u16, u32] = [z.instanceof(Uint8Array), z.instanceof(Uint16Array), z.instanceof(Uint32Array)]
const mac = u8.refine(({ length }) => length <= 6)
const ipv6 = u8.refine(({ length }) => length === 16)
const [numbers, texts] = [z.array(number), z.array(z.string())]

const fields = (required: z.ZodRawShape, optional: z.ZodRawShape = {}) => z.object(optional).partial().extend(required)

const member = fields(
  {
    generation: number,
    existing: z.string(),
    mode: z.string(),
    ifindex: number,
    mac,
    macs: z.array(mac),
    address: number,
    mtu: z.number().max(MTU_MAX),
  },
  {
    firstGeneration: number,
    sourceAddresses: numbers,
    tunnelPort: number,
    probe: fields({ address: number }, { ipv6 }),
  },
)
const address = fields(
  { address: number },
  {
    ipv6,
    clientsMac: mac,
    own: fields({ address: number }, { ipv6 }),
    elsewhereMs: number,
    entryNode: number,
    newVipOwner: number,
  },
)
const service = fields(
  { protocol: number, port: number, table: number },
  { lastPort: number, address: number, slot: z.int().min(0).lt(SERVICE_SLOTS), ipv6Table: number, access: number },
)
const table = fields(
  { localLimit: number, ring: u16, hashTable: u16 },
  { pinned: u32, fixed: u16, settled: u16, refusing: u16 },
)
const snapshot = fields(
  {
    version: z.int().min(1).max(VERSION_MAX),
    self: number,
    members: z.array(member.optional()),
    addresses: z.array(address),
    services: z.array(service),
    tables: z.array(table),
  },
  {
    stopped: z.array(fields({ index: number, generation: number, firstGeneration: number })),
    access: z.array(fields({}, { allow: texts, deny: texts })),
    nodeSources: texts,
    bans: texts,
    wireguard: fields({ ifindex: number, mtu: number }, { wgIngress: fields({ ifindex: number, mac }) }),
    guessesUntilMs: number,
    untrackedUdp: fields({ first: number, last: number }),
    quiet: fields({ addresses: numbers, elsewhere: numbers, macs: texts }),
  },
)
const page = fields(
  { sinceMs: number, protocol: u8, client: u32, vip: u32, ports: u32, state: u8, destination: u16, generation: u32 },
  { ids: u32, udpTimes: z.instanceof(Float64Array) },
)
const contents = fields({ snapshot, flows: z.array(page), untilMs: number })

export function hasValidShape(stored: { snapshot: Snapshot }): boolean {
  if (!contents.safeParse(stored, { jitless: true }).success) return false
  const { services, tables, access = [] } = stored.snapshot
  return services.every(
    (one) =>
      one.table in tables &&
      (one.ipv6Table ?? one.table) in tables &&
      (one.access === undefined || one.access in access),
  )
}
