/** A configuration that uses every service feature at its limit, for the clients and ports of cost.bpf.c. */
import { formatIpv4, parseIpv4 } from '../../system/ip/ip-text.ts'
import { sipHash4 } from '../../system/siphash.ts'
import type { Snapshot } from '../../datapath/snapshot.ts'
import { B, P1, tableOf } from './core-harness.ts'

const TABLES_MAX = 256

/**
 * Returns services on consecutive ports of one VIP, with affinity, an access list of 1,024 blocks and 10,000 bans. The
 * denied addresses are the odd ones between the clients' even addresses, so that no lookup ends early.
 */
export function withAllFeatures(services: number): Required<Pick<Snapshot, 'services' | 'access' | 'bans' | 'tables'>> {
  const key = new Int32Array(4)
  const hosts = (length: number): string[] =>
    Array.from(
      { length },
      (_, i) => `${formatIpv4(parseIpv4('8.0.0.1') + 2 * (sipHash4(key, i, length, 0, 0) >>> 8))}/32`,
    )
  return {
    services: Array.from({ length: services }, (_, i) => ({
      protocol: 6,
      port: 80 + i,
      address: parseIpv4(P1),
      table: i % TABLES_MAX,
      access: 0,
    })),
    access: [{ allow: ['8.0.0.0/7'], deny: hosts(1_023) }],
    bans: hosts(10_000),
    tables: Array.from({ length: Math.min(services, TABLES_MAX) }, () =>
      tableOf({ affinity: true, hashTable: new Uint16Array(16_381).fill(B) }),
    ),
  }
}
