/** Lists the docker-proxy processes of this network namespace. The files that it reads need no capability. */
import { readdir, readFile, stat } from 'node:fs/promises'
import { isIP } from 'node:net'
import { setImmediate as turn } from 'node:timers/promises'
import type { ServiceEndpoint } from '../../../datapath/tun/hairpin-device.ts'
import { readTextOr } from '../../../system/files/optional-file.ts'

export interface DockerProxy {
  readonly from: ServiceEndpoint
  readonly to: ServiceEndpoint
}

/** Takes about 2 ms. */
const PROCESSES_PER_TURN = 100

export async function readDockerProxies(): Promise<DockerProxy[]> {
  const found: DockerProxy[] = []
  for (const pid of await processesNamed('docker-proxy'))
    found.push(...proxyOf((await readFile(`/proc/${pid}/cmdline`, 'latin1').catch(() => '')).split('\0')))
  return found
}

/** Lists only root's processes, because any user can choose a name. */
export async function processesNamed(name: string): Promise<string[]> {
  const pids: string[] = []
  const own = await namespaceOf('self')
  for (const [index, pid] of (await readdir('/proc')).filter(Number).entries()) {
    if (index % PROCESSES_PER_TURN === 0) await turn()
    if (readTextOr(`/proc/${pid}/comm`) !== `${name}\n` || (await namespaceOf(pid)) !== own) continue
    if (/^Uid:\t0\t/mu.test(readTextOr(`/proc/${pid}/status`))) pids.push(pid)
  }
  return pids
}

/** Each network namespace has its own inode for this file. /proc/PID/ns/net would need CAP_SYS_PTRACE. */
async function namespaceOf(pid: string): Promise<number | undefined> {
  return (await stat(`/proc/${pid}/net/dev`).catch(() => undefined))?.ino
}

function proxyOf(args: readonly string[]): DockerProxy[] {
  const option = (name: string): string => args[args.indexOf(`-${name}`) + 1] ?? ''
  const protocol = option('proto')
  if (protocol !== 'tcp' && protocol !== 'udp') return []
  const side = (name: string): ServiceEndpoint => ({
    protocol,
    address: option(`${name}-ip`),
    port: Number(option(`${name}-port`)),
  })
  const [from, to] = [side('host'), side('container')]
  return [from, to].every(({ address, port }) => isIP(address) !== 0 && port > 0) ? [{ from, to }] : []
}
