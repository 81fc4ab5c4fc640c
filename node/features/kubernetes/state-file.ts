/** Stores the last known Kubernetes objects and this node's VIPs, so that a daemon can start without the API server. */
import { readdir } from 'node:fs/promises'
import { z } from 'zod'
import { readJsonFile } from '../../host/files/json-file.ts'
import { linuxFiles } from '../../host/linux/files.ts'
import { objectsSchema } from './objects.ts'
import { inTimeSlices, type Steps } from './time-slices.ts'

const FILE = 'kubernetes.json'
/** Enough for 1,024 Services that each list the IPs of several hundred nodes. */
const BYTES_MAX = 32 * 2 ** 20
const schema = objectsSchema.extend({ published: z.array(z.string()) })

export type SavedState = z.infer<typeof schema>

export function readState(directory: string): { value?: SavedState; problem?: string } {
  return readJsonFile(linuxFiles, `${directory}/${FILE}`, BYTES_MAX, schema)
}

export async function writeState(directory: string, state: SavedState): Promise<void> {
  await linuxFiles.replace(`${directory}/${FILE}`, await inTimeSlices(textOf(state)), 0o600, { directoryMode: 0o700 })
}

/** Omits the Services that have no effect on the host, and their slices, so that refused Services cannot fill the file. */
function* textOf({ services, slices, ...rest }: SavedState): Steps<string> {
  const kept = services.filter(
    ({ assigned, nodePorts, externalIps }) => assigned.addresses[0] ?? nodePorts ?? externalIps,
  )
  const served = new Set(kept.flatMap(({ key, assigned }) => (assigned.addresses.length > 0 ? key : [])))
  const used = slices.filter(({ service, apiServers }) => served.has(service) || apiServers !== undefined)
  const lists: string[] = []
  let characters = 0
  for (const items of [kept, used]) {
    const texts: string[] = []
    for (const item of items) {
      texts.push(JSON.stringify(item))
      characters += texts.at(-1)!.length
      if (characters > BYTES_MAX) throw new Error(`the Services take more than ${BYTES_MAX / 2 ** 20} MiB`)
      yield
    }
    lists.push(texts.join())
  }
  return `{"services":[${lists[0]}],"slices":[${lists[1]}],${JSON.stringify(rest).slice(1)}\n`
}

/** Deletes the files in the state directory, including the keys, after an uninstall. */
export async function emptyStateDirectory(directory: string): Promise<void> {
  for (const entry of await readdir(directory, { withFileTypes: true })) {
    if (entry.isFile()) await linuxFiles.remove(`${directory}/${entry.name}`)
  }
}
