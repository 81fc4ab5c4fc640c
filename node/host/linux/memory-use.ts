/** Measures all memory of a node from /proc: the daemon, its eBPF maps and its helper processes. */
import { readdirSync, readFileSync, readlinkSync } from 'node:fs'
import type { MemoryJson } from '../../base/schema/control-api.ts'

/** A reading takes some milliseconds, so frequent requests share one. */
const READ_EVERY_MS = 10_000

export class MemoryUse {
  readonly #proc: string
  #last: { atMs: number; memory: MemoryJson } | undefined
  #wireguardPid: string | undefined

  constructor(proc = '/proc') {
    this.#proc = proc
  }

  /** Never throws. @param wireguardDevice the device of `wireguard-go`, if the node uses that program */
  read(wireguardDevice: string | undefined, nowMs = performance.now()): MemoryJson | undefined {
    if (this.#last !== undefined && nowMs - this.#last.atMs < READ_EVERY_MS) return this.#last.memory
    const smaps = this.#text('self/smaps')
    if (smaps === '') return undefined
    // Some kernels include the mapped eBPF maps in the RSS, once for each mapping.
    const daemonBytes = sumKib(smaps, /^Rss: +(\d+)/gmu) - sumKib(smaps, /:bpf-map\n[^]*?^Rss: +(\d+)/gmu)
    const mapsBytes = this.#mapsBytes()
    // The PSS leaves out what the helpers share with other processes, such as the C library.
    const rollups = this.#helpers(wireguardDevice).map((pid) => this.#text(`${pid}/smaps_rollup`))
    const helpersBytes = sumKib(rollups.join(''), /^Pss: +(\d+)/gmu)
    const memory = { totalBytes: daemonBytes + mapsBytes + helpersBytes, daemonBytes, mapsBytes, helpersBytes }
    this.#last = { atMs: nowMs, memory }
    return memory
  }

  /** Several descriptors may refer to one map. */
  #mapsBytes(): number {
    const bytesById = new Map<string, number>()
    for (const fd of this.#list('self/fd')) {
      if (this.#link(`self/fd/${fd}`) !== 'anon_inode:bpf-map') continue
      const [, bytes, id] = /^memlock:\s*(\d+)\nmap_id:\s*(\d+)/mu.exec(this.#text(`self/fdinfo/${fd}`)) ?? []
      if (id !== undefined) bytesById.set(id, Number(bytes))
    }
    return [...bytesById.values()].reduce((sum, bytes) => sum + bytes, 0)
  }

  /** The guard, the route watchdog and the log relay are children. `wireguard-go` detaches itself, and must be searched for. */
  #helpers(device: string | undefined): string[] {
    const children = this.#list('self/task').flatMap(
      (id) => this.#text(`self/task/${id}/children`).match(/\d+/gu) ?? [],
    )
    const shells = children.filter((pid) => /\0dpr-(?:guard|watchdog|log)\0/u.test(this.#text(`${pid}/cmdline`)))
    if (device === undefined) return shells
    const isWireguard = (pid = ''): boolean =>
      /^\d/u.test(pid) &&
      this.#text(`${pid}/comm`).startsWith('wireguard') &&
      this.#text(`${pid}/cmdline`).endsWith(`\0${device}\0`) &&
      this.#link(`${pid}/ns/net`) === this.#link('self/ns/net')
    if (!isWireguard(this.#wireguardPid)) this.#wireguardPid = this.#list('').find((pid) => isWireguard(pid))
    return shells.concat(this.#wireguardPid ?? [])
  }

  #text(path: string): string {
    return unlessGone(() => readFileSync(`${this.#proc}/${path}`, 'latin1')) ?? ''
  }

  #link(path: string): string | undefined {
    return unlessGone(() => readlinkSync(`${this.#proc}/${path}`))
  }

  #list(path: string): string[] {
    return unlessGone(() => readdirSync(`${this.#proc}/${path}`)) ?? []
  }
}

function unlessGone<Result>(read: () => Result): Result | undefined {
  try {
    return read()
  } catch {
    return undefined
  }
}

/** Adds up the sizes in KiB that the pattern captures, and returns bytes. */
function sumKib(text: string, pattern: RegExp): number {
  return [...text.matchAll(pattern)].reduce((sum, [, kib]) => sum + 1_024 * Number(kib), 0)
}
