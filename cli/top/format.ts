/** Compact formatting of VIP owners, times and events for `dpr top`. Does no I/O. */
import type { MergedEventJson } from '../../node/base/schema/cluster-api.ts'
import type { AddressJson } from '../../node/base/schema/control-api.ts'
import { announcing } from '../../node/interfaces/display/announcing.ts'
import type { Span } from './lines.ts'

export function vipOwnerSpan(address: AddressJson): Span {
  const { text, wrong } = announcing(address)
  return { text, ...(wrong && { style: wrong.tone }) }
}

/** Formats the first name and the number of other names, for example `h1 +3`. */
function several([first, ...others]: readonly { name: string }[]): string {
  return others.length === 0 ? first!.name : `${first!.name} +${others.length}`
}

/** Formats a local time as `03:12:07`, or as `12-20 03:12:07` if it is not today. */
export function timeText(at: number, now: number): string {
  const two = (value: number): string => String(value).padStart(2, '0')
  const date = new Date(at)
  const time = `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}`
  const isToday = date.toDateString() === new Date(now).toDateString()
  return isToday ? time : `${two(date.getMonth() + 1)}-${two(date.getDate())} ${time}`
}

/** Formats an event as reporting nodes, type, subject and reason, for example `h2 +3 member-dead h4: reason`. */
export function eventText({ host, also, type, member, address, why }: MergedEventJson): string {
  const about = [member, address].filter((one) => one !== null).join(' ')
  return `${several([{ name: host }, ...also.map((name) => ({ name }))])}  ${type}${about === '' ? '' : ` ${about}`}: ${why}`
}
