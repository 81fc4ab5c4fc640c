/** A simulated machine's files. Every write is atomic and durable, as the daemon's real writes are. */
import { dirname } from 'node:path'
import { NodeError } from '../../../node/base/errors.ts'
import type { Files } from '../../../node/host/files.ts'
import { formatIpv4 } from '../../../system/ip/ip-text.ts'
import { createTurns, type InTurn } from '../../../system/turns.ts'
import type { SimulatedNode } from '../machine/node.ts'

/** The journal of the host changes. A stop reads the added addresses from it. */
const JOURNAL = '/run/dpr/host.json'
const FSYNC_MS = 5
/** Interval at which a waiting operation notices that the disk works again. */
const STUCK_POLL_MS = 100

/** @param onBlocking called for each synchronous access outside `load` */
export function simulatedFiles(node: SimulatedNode, onBlocking?: (path: string) => void): Files {
  const { disk, bootId, filters } = node
  const queues = new Map<string, InTurn>()
  /** The paths that the running `load` has read. */
  let loaded: string[] | undefined
  const reader =
    <Result>(read: (path: string) => Result) =>
    (path: string): Result => {
      if (loaded === undefined) onBlocking?.(path)
      loaded?.push(path)
      return read(path)
    }
  const change = (path: string, apply: () => void): Promise<void> =>
    queues.getOrInsertComputed(
      dirname(path),
      createTurns,
    )(async () => {
      await sleep(node.writeMs ?? FSYNC_MS)
      while (node.isDiskStuck(path, 'write')) await sleep(STUCK_POLL_MS)
      apply()
    })
  const read = reader((path): Buffer => {
    if (path === JOURNAL)
      return Buffer.from(JSON.stringify({ bootId, addresses: [...filters.loopback].map(formatIpv4) }))
    const content = disk.get(path)
    if (content === undefined) throw Object.assign(new Error(`${path} does not exist`), { code: 'ENOENT' })
    return content
  })
  return {
    read,
    readSecret: (file) => reader((path) => disk.get(path))(file.path),
    readKey: (path) => read(path).toString(),
    readCa: (path) => read(path).toString(),
    stamp: reader((path) =>
      path === '/etc/dpr/config.yaml' ? JSON.stringify(node.config) : String(disk.get(path)?.toString('hex')),
    ),
    exists: reader((path) => disk.has(path)),
    isExecutable: reader((path) => disk.has(path)),
    replaceable: reader((path) => path),
    async load(run) {
      for (;;) {
        const paths: string[] = (loaded = [])
        const result = Promise.try(run)
        loaded = undefined
        if (!paths.some((path) => node.isDiskStuck(path, 'read'))) return result
        await Promise.allSettled([result, sleep(STUCK_POLL_MS)])
      }
    },
    replace: (path, data, _mode, { exclusive } = {}) =>
      change(path, () => {
        if (exclusive === true && disk.has(path)) throw new NodeError('E_FILE_EXISTS', `${path} already exists`)
        if (node.isDiskFull && !path.startsWith('/run/'))
          throw new NodeError('E_FILE_UNWRITABLE', `cannot write ${path} (ENOSPC)`)
        disk.set(path, Buffer.from(data))
      }),
    remove: (path) => change(path, () => disk.delete(path)),
    quarantine: reader((path) => void disk.delete(path)),
  }
}

function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms))
}
