/** Helpers for the table-driven tests of `dpr doctor`: host state in, findings out. */
import { expect } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { type CheckResult } from '../../../../node/interfaces/doctor/check.ts'
import type { LinkKind } from '../../../../node/interfaces/doctor/interfaces.ts'
import { iptablesTables } from '../../../../node/host/firewall/iptables-rules.ts'

/** Findings as `problem: what was found`; each one that is not ok says what to do. */
export function said(judgements: readonly CheckResult[]): string[] {
  for (const { status, remedy = '' } of judgements) expect(remedy !== '').toBe(status !== 'ok')
  return judgements.map(({ status, found }) => `${status}: ${found}`)
}

export const like = (...parts: string[]) => parts.map((part) => expect.stringContaining(part) as string)

export const config = (more = '') =>
  parseConfig(
    'name: h1\nnodeAddress: 10.1.0.1\npublishedRanges: [10.1.0.96/28]\npublished: [10.1.0.101]\n' +
      `services: [{ protocol: tcp, port: 80 }]\n${more}`,
    'test',
  )

export const link = (name: string, facts: Partial<LinkKind> = {}): LinkKind => ({
  name,
  isUp: true,
  kind: undefined,
  local: undefined,
  isFiltered: false,
  ...facts,
})

export const translating = iptablesTables(
  '*nat\n:PREROUTING ACCEPT\n-A PREROUTING -p tcp --dport 80 -j DNAT',
  'table ip',
)
