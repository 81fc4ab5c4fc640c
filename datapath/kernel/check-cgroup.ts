/**
 * The cgroup of check programs and deploy commands. Their connections to the service addresses stay on this host, where
 * those of other local clients may go to a peer (programs/checks.bpf.c). The eBPF programs end with this process.
 */
import { existsSync } from 'node:fs'
import { parseIpv4, parseIpv6 } from '../../system/ip/ip-text.ts'
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../system/ip/protocols.ts'
import { ChildCgroup } from '../../system/linux/cgroup.ts'
import { close, errno } from '../../system/linux/libc.ts'
import { bpfError } from './loader/bpf-errors.ts'
import { createLink } from './loader/bpf-link.ts'
import { Entries, HashMap } from './loader/bpf-maps.ts'
import { loadObject } from './loader/libbpf.ts'

/** The connections that stay on this host. */
export interface CheckScope {
  readonly addresses: readonly string[]
  /** Services that are reached as by any other client. */
  readonly except: readonly { protocol: 'tcp' | 'udp'; address: string; port: number }[]
  /** Ports of the local UDP servers, whose datagrams are replies. */
  readonly udpPorts: readonly number[]
}

/** From `enum bpf_attach_type`. */
const ATTACH_TYPES = { dpr_check_ipv4: 10, dpr_check_ipv6: 11, dpr_check_udp: 1 }
const PROGRAMS = ['dpr_check_ipv4', 'dpr_check_ipv6', 'dpr_check_udp'] as const
/** `struct endpoint`. */
const ENDPOINT = { mapped: 10, ipv4: 12, port: 16, protocol: 18, bytes: 20 }

const map = new HashMap(-1)
const entry = new Entries(1, ENDPOINT.bytes, 1)

export class CheckCgroup {
  #cgroup: ChildCgroup | undefined
  #scope: CheckScope | undefined
  #links: number[] = []

  /**
   * Creates the cgroup if necessary, and applies the scope unless it is the same object as before.
   * @returns the file to which a process writes 0 to enter the cgroup
   * @throws Error if the host does not support or permit it
   */
  prepare(scope: CheckScope): string {
    if (this.#cgroup !== undefined && !existsSync(this.#cgroup.path)) this.close()
    const { path } = (this.#cgroup ??= new ChildCgroup())
    if (scope !== this.#scope) {
      const links = this.#attach(path, scope)
      for (const link of this.#links) close(link)
      this.#links = links
      this.#scope = scope
    }
    return `${path}/cgroup.procs`
  }

  close(): void {
    for (const link of this.#links.splice(0)) close(link)
    this.#cgroup?.close()
    this.#cgroup = this.#scope = undefined
  }

  #attach(path: string, { addresses, except, udpPorts }: CheckScope): number[] {
    const entries = { endpoints: Math.max(1, addresses.length + except.length + udpPorts.length) }
    using object = loadObject({ path: 'checks.bpf.o', programs: PROGRAMS, maps: ['endpoints'], entries })
    map.use(object.maps.endpoints)
    for (const address of addresses) this.#add(address, 0, 0)
    for (const one of except) this.#add(one.address, one.port, one.protocol === 'tcp' ? PROTOCOL_TCP : PROTOCOL_UDP)
    for (const port of udpPorts) this.#add('::', port, PROTOCOL_UDP)
    const links = PROGRAMS.map((name) => createLink(object.programs[name], path, ATTACH_TYPES[name]))
    const failure = links.find((link) => link < 0)
    if (failure === undefined) return links
    for (const link of links) if (link >= 0) close(link)
    throw bpfError({ what: 'cannot attach to a cgroup', errno: -failure })
  }

  #add(address: string, port: number, protocol: number): void {
    const { bytes, view } = entry.keys
    const ipv6 = parseIpv6(address)
    bytes.fill(0).set(ipv6 ?? [])
    if (ipv6 === undefined) {
      view.setUint16(ENDPOINT.mapped, 0xffff)
      view.setUint32(ENDPOINT.ipv4, parseIpv4(address))
    }
    view.setUint16(ENDPOINT.port, port)
    view.setUint16(ENDPOINT.protocol, protocol, true)
    if (!map.addOne(entry, 0)) throw bpfError({ what: 'cannot fill an eBPF map', errno: errno() })
  }
}
