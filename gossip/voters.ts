/** Identifies the members that count toward the majority for VIP failover (node/features/ownership/vips/majority.ts). */
import type { MemberRecord } from './types.ts'

/** Configuration key by which a member opts in. Member records carry it in `configured`. */
export const FAILOVER_KEY = 'hooks.failover'

export function isVoter({ configured }: Pick<MemberRecord, 'configured'>): boolean {
  return configured?.[FAILOVER_KEY] === 'majority'
}
