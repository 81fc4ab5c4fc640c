/** Builds services and the member records that advertise them. */
import type { Member } from '../../../../gossip/types.ts'
import { parseConfig } from '../../../../node/base/config/config.ts'
import type { ConfigFile } from '../../../../node/base/config/keys.ts'
import { advertise, type Serving } from '../../../../node/state/services/advertised.ts'
import type { Service } from '../../../../node/state/services/service.ts'
import { serviceTableOf } from '../../../../node/state/services/table.ts'
import { memberOf } from '../../members.ts'

export const [A, B, C] = ['10.1.0.101', '10.1.0.102', '10.1.0.103']

/** @param services the items of `services`, in YAML flow style */
export function configWith(services: string, more = ''): ConfigFile {
  const ranges = '["10.1.0.96/28", "2001:db8::/64"]'
  return parseConfig(
    `name: h1\nnodeAddress: 10.1.0.1\npublishedRanges: ${ranges}\nservices: [${services}]\n${more}`,
    'f',
  )
}

export function servicesFrom(services: string): readonly Service[] {
  return serviceTableOf(configWith(services)).all
}

export interface NodeState extends Partial<Serving> {
  labels?: Record<string, string>
  shares?: Record<string, number>
}

/** A member that advertises these services. Member h1 is this node. */
export function memberWith(name: string, services: readonly Service[], state: NodeState = {}): Member {
  const { labels, shares = {} } = state
  const fields = advertise(services, { name, labels }, state, new Map(Object.entries(shares)))
  return memberOf(name, { ...fields, ...(labels && { labels }), accepts: [A, B, C] }, { self: name === 'h1' })
}
