/**
 * Orders the thread pool's work on disks. Each directory has one queue each for reads, writes and program starts. A
 * stuck disk thus occupies a few threads instead of all, and a frozen file system can be read. cli/dpr sizes the pool.
 */
import { dirname } from 'node:path'
import { createTurns, type InTurn } from '../turns.ts'

const queues = new Map<string, InTurn>()

export function queueOf(access: 'read' | 'write' | 'start', path: string): InTurn {
  return queues.getOrInsertComputed(`${access} ${dirname(path)}`, createTurns)
}
