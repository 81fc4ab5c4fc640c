/** Identifies a process by its start time, because the kernel reuses process ids. */
import { readTextOr } from '../files/optional-file.ts'

/** Start time of a process, field 22 of /proc/PID/stat; undefined if there is no such process or it is a zombie. */
export function startTicksOf(pid: number): number | undefined {
  const stat = readTextOr(`/proc/${pid}/stat`)
  // The command name in parentheses may contain spaces and parentheses. Field 3 starts after the last `)`.
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  return stat === '' || fields[0] === 'Z' ? undefined : Number(fields[19])
}
