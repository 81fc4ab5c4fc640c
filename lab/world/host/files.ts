/** A simulated machine's files. Every write is atomic and durable, as the daemon's real writes are. */
import { NodeError } from '../../../node/base/errors.ts'
import type { Files } from '../../../node/host/files.ts'
import { formatIpv4 } from '../../../system/ip/ip-text.ts'
import type { SimulatedNode } from '../machine/node.ts'

/** The journal of the host changes. A stop reads the added addresses from it. */
const JOURNAL = '/run/dpr/host.json'
const FSYNC_MS = 5

export function simulatedFiles(node: SimulatedNode): Files {
  const { disk, bootId, filters } = node
  const store = (path: string, data: string | Uint8Array): void => {
    if (node.isDiskFull && !path.startsWith('/run/'))
      throw new NodeError('E_FILE_UNWRITABLE', `cannot write ${path} (ENOSPC)`)
    disk.set(path, Buffer.from(data))
  }
  const read = (path: string): Buffer => {
    if (path === JOURNAL)
      return Buffer.from(JSON.stringify({ bootId, addresses: [...filters.loopback].map(formatIpv4) }))
    const content = disk.get(path)
    if (content === undefined) throw Object.assign(new Error(`${path} does not exist`), { code: 'ENOENT' })
    return content
  }
  return {
    read,
    readSecret: ({ path }) => disk.get(path),
    readKey: (path) => read(path).toString(),
    readCa: (path) => read(path).toString(),
    stamp: (path) =>
      path === '/etc/dpr/config.yaml' ? JSON.stringify(node.config) : String(disk.get(path)?.toString('hex')),
    exists: (path) => disk.has(path),
    isExecutable: (path) => disk.has(path),
    write(path, data, { exclusive }) {
      if (exclusive === true && disk.has(path)) throw new NodeError('E_FILE_EXISTS', `${path} already exists`)
      store(path, data)
    },
    async replace(path, data) {
      await new Promise((resolve) => setTimeout(resolve, FSYNC_MS))
      store(path, data)
    },
    replaceable: (path) => path,
    remove: (path) => void disk.delete(path),
    quarantine: (path) => void disk.delete(path),
    makeDirectory: () => undefined,
  }
}
