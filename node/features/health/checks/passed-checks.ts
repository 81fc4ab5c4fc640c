/**
 * Remembers where an implied check has passed, in `passed-checks.json` in the state directory. Without the file, a
 * restart would return a crashed release to service, because its check would never have passed.
 */
import { join } from 'node:path'
import { z } from 'zod'
import { isIpv6Text } from '../../../../system/ip/ip-text.ts'
import type { Logger } from '../../../base/log.ts'
import type { Warnings } from '../../../base/warnings.ts'
import type { CheckSpec } from '../../../host/checks/check-basics.ts'
import type { Files } from '../../../host/files.ts'
import { readJsonFile } from '../../../host/files/json-file.ts'
import { Saver } from '../../../host/files/saver.ts'
import type { OwnService } from '../../../state/services/service.ts'

const FILE = 'passed-checks.json'
const BYTES_MAX = 1_048_576
/** Addresses that the ports share, which fit into `BYTES_MAX`. The oldest returns when its check passes again. */
const ADDRESSES_MAX = 16_384

const fileSchema = z.object({ version: z.literal(1), ports: z.array(z.tuple([z.string(), z.array(z.string())])) })

type CheckedService = OwnService & { readonly check?: CheckSpec | undefined; readonly isAtNodeIp?: true }

export interface PassedChecksParts {
  files: Files
  stateDirectory: string
  log: Pick<Logger, 'warn'>
  warnings: Warnings
}

export class PassedChecks {
  /** Addresses by the server's port, which outlasts a rename of its service. */
  readonly #ports: Map<string, string[]>
  readonly #saver: Saver

  /** Reads the file. A damaged file is logged and ignored. */
  constructor({ files, stateDirectory, log, warnings }: PassedChecksParts) {
    const path = join(stateDirectory, FILE)
    const { value, problem } = readJsonFile(files, path, BYTES_MAX, fileSchema)
    if (problem !== undefined) log.warn({ event: 'state-file' }, problem)
    this.#ports = new Map(value?.ports)
    const write = () => {
      for (const all of this.#ports.values()) all.splice(0, all.length - Math.floor(ADDRESSES_MAX / this.#ports.size))
      return files.replace(path, `${JSON.stringify({ version: 1, ports: [...this.#ports] })}\n`, 0o600)
    }
    this.#saver = new Saver({ write, about: FILE, harm: `${FILE} is out of date`, log, warnings })
  }

  has(service: CheckedService, address: string): boolean {
    return this.#ports.get(portOf(service))?.includes(placeOf(service, address)) === true
  }

  add(service: CheckedService, address: string): void {
    if (this.has(service, address)) return
    this.#ports.getOrInsert(portOf(service), []).push(placeOf(service, address))
    void this.#saver.save()
  }

  /** Forgets the ports that no longer have an implied check, because another kind of server may get them. */
  keepOnly(services: readonly CheckedService[]): void {
    const kept = new Set(services.filter(({ check }) => check?.implied !== undefined).map(portOf))
    const removed = new Set(this.#ports.keys()).difference(kept)
    for (const port of removed) this.#ports.delete(port)
    if (removed.size > 0) void this.#saver.save()
  }

  close(): Promise<void> {
    return this.#saver.stop({ once: true })
  }
}

function portOf({ protocol, port }: CheckedService): string {
  return `${protocol}/${port}`
}

function placeOf({ isAtNodeIp }: CheckedService, address: string): string {
  return isAtNodeIp ? `node ${isIpv6Text(address) ? 'IPv6' : 'IPv4'}` : address
}
