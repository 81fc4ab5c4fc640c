/** What a host needs in order to enforce the access lists and bans where no datapath does. See docs/design/boot.md. */
import { z } from 'zod'
import { isInterfaceName } from '../../../datapath/host/plan.ts'
import { parseIp, parseIpBlock } from '../../base/config/ip.ts'

// The values become part of an nft script.
const address = z.string().refine((text) => parseIp(text) !== undefined)
const block = z.string().refine((text) => parseIpBlock(text) !== undefined)
const blocks = z.array(block).readonly()
const port = z.int().min(1).max(65_535)

export const accessPlanSchema = z.object({
  /** The interfaces on which the datapath filters clients. */
  interfaces: z.array(z.string().refine(isInterfaceName)),
  vips: z.array(address),
  /** The node IPs at which clients arrive in node-IP mode. */
  nodeIps: z.array(address),
  anchors: z.array(z.object({ vip: address, anchor: address, isNodeIp: z.boolean() })),
  /** The floating IPs that were last seen on a peer. */
  elsewhere: z.array(address),
  /** The TUN device, whose packets the datapath has filtered. */
  device: z.string().refine(isInterfaceName).optional(),
  /** Node-IP mode: the IPs at which routed clients reach the cluster's services through the network. */
  clusterIps: z.array(address).optional(),
  /** The banned blocks, each with the Unix time in ms at which its ban ends. */
  bans: z
    .array(z.tuple([block, z.int()]).readonly())
    .readonly()
    .optional(),
  lists: z.array(z.object({ allow: blocks.optional(), deny: blocks.optional() })),
  services: z.array(
    z.object({
      protocol: z.enum(['tcp', 'udp']),
      ports: z.array(z.object({ first: port, last: port })),
      vips: z.array(address).readonly().optional(),
      /** Index into `lists`. */
      list: z.int().min(0).optional(),
    }),
  ),
})

export type AccessPlan = z.infer<typeof accessPlanSchema>

/** The nftables table that enforces a plan. */
export interface AccessTable {
  /**
   * Replaces the table in one transaction.
   * @param isEarly whether no daemon has confirmed the interface names yet
   * @throws HostError, or NodeError if the table is installed but its script is not saved
   */
  install(plan: AccessPlan, isEarly: boolean): Promise<void>
  /** @returns whether the table existed @throws HostError */
  remove(): Promise<boolean>
  /** `lost` means that another program has deleted the table, or that it has another plan. Runs no external command. */
  state(plan?: AccessPlan): Promise<'installed' | 'lost' | 'removed'>
}
