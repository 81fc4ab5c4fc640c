/**
 * Summarizes the nftables ruleset from its chains. `nft list chains` reads no rules or sets, so it stays fast beside
 * kube-proxy, where `list ruleset` and even `list tables` exceed the command timeout.
 */
import type { Commands } from './command.ts'
import { hasNftChain } from './nft-generation.ts'

/** The table of datapath/host/udp-replies.ts. */
export const UDP_REPLIES_TABLE = 'inet dpr_udp'

/** Whether that table is installed. Runs no external command. */
export function hasUdpReplies(): boolean {
  return hasNftChain('inet', 'dpr_udp', 'replies')
}

export interface ChainSummary {
  count: number
  /** The tables that have a NAT hook, except DPR's own. */
  natTables: { family: string; name: string }[]
}

/** @throws HostError E_HOST_COMMAND */
export async function readChains(commands: Pick<Commands, 'run'>): Promise<ChainSummary> {
  const text = await commands.run('nft', ['list', 'chains'])
  const natTables = text.split(/^table /mu).flatMap((table) => {
    const [family = '', name = ''] = table.split(' ', 2)
    return table.includes('\ttype nat ') && !/^dpr(?:_\w+)?$/u.test(name) ? { family, name } : []
  })
  return { count: text.split('\n\tchain ').length - 1, natTables }
}
