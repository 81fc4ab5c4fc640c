/** Formats the responses of `dpr ban`, `dpr unban` and `dpr bans`. */
import type { BanJson, BansJson, UnbanJson } from '../node/base/schema/ban-api.ts'
import { duration } from '../node/base/format.ts'
import { textTable, type TextColumn } from './tables.ts'

const COLUMNS: readonly TextColumn[] = [
  { title: 'CLIENTS' },
  { title: 'REMAINING', align: 'right' },
  { title: 'SET BY' },
  { title: 'REASON', least: 16 },
]

export function renderBans({ bans }: BansJson, width = Infinity): string {
  if (bans.length === 0) return 'no bans'
  const rows = bans.map(({ block, leftMs, writer, reason }) => [block, duration(leftMs), writer, reason])
  const suspended = bans.flatMap(({ block, coversMember }) =>
    coversMember === null ? [] : [`warning: ${block} is not enforced, because it covers the node ${coversMember}`],
  )
  return [textTable(COLUMNS, rows, width), ...suspended].join('\n')
}

/** @param forMs the requested duration; a longer ban that already existed stays unchanged */
export function renderBanned({ bans }: BansJson, forMs: number): string {
  const lines = bans.map(({ block, leftMs }) =>
    leftMs > Math.round(forMs)
      ? `${block} is already banned for ${duration(leftMs)}; to shorten the ban, unban it first`
      : `${block} banned for ${duration(leftMs)}`,
  )
  return lines.join('\n')
}

export function renderUnbanned({ lifted, unmatched, stillBanned }: UnbanJson): string {
  const covering = new Map(stillBanned.map(({ block, by }) => [block, by]))
  const liftedLines = [...new Set(lifted.map(({ block }) => block))].map((block) => {
    const by = covering.get(block)
    return by === undefined ? `${block} unbanned` : `${block}: ban lifted, but ${stillCovered(by)}`
  })
  const unmatchedLines = unmatched.map((block) => {
    const by = covering.get(block)
    return by === undefined ? `${block} has no ban` : `${block}: nothing lifted; ${stillCovered(by)}`
  })
  return [...liftedLines, ...unmatchedLines].join('\n') || 'no bans'
}

function stillCovered({ block, writer, leftMs }: BanJson): string {
  return `the ban of ${block} (set by ${writer}) still covers it for ${duration(leftMs)}`
}
