/**
 * Tells the eBPF programs on which tc hooks only DPR's own filters follow them, so that traffic for no service can skip
 * those. Any tc change on the host withdraws that until the filters have been listed again.
 */
import * as libc from '../../../system/linux/libc.ts'
import { openSocket, receive } from '../../../system/linux/netlink.ts'
import { BYPASS_PREFERENCE, STEERING_PREFERENCES } from '../../linux/tc.ts'
import type { Mapping } from '../loader/bpf-maps.ts'
import { listFilters } from '../loader/tc-filter.ts'
import { EARLY_EXIT, EXIT_LINKS } from './layout.ts'

const RTMGRP_TC = 0x8
const SOCKADDR_BYTES = 12
const NOTIFICATIONS_MAX = 256
/** tc changes come in bursts, and one listing should cover a burst. */
const SETTLE_MS = 500
/** DPR's later filters remove the Ethernet header on a VPN interface, so they need every packet. */
const SKIPPED_PRIORITY_MAX = 48_122

type Links = readonly { ifindex: number }[]

export class LastFilters {
  /** Call `notified` as soon as this descriptor is readable. */
  readonly fd = openSocket(libc.NETLINK_ROUTE, libc.SOCK_NONBLOCK)
  readonly #isSubscribed: boolean
  readonly #last: Uint32Array
  #listed: Links | undefined
  #changedMs = -Infinity

  constructor({ bytes }: Mapping) {
    const address = new libc.NativeMemory(SOCKADDR_BYTES)
    address.view.setUint16(0, libc.AF_NETLINK, true)
    address.view.setUint32(8, RTMGRP_TC, true)
    this.#isSubscribed = libc.bind(this.fd, address.address, SOCKADDR_BYTES) === 0
    this.#last = new Uint32Array(bytes.buffer, bytes.byteOffset + EARLY_EXIT.last, 2 * EXIT_LINKS)
  }

  notified(nowMs: number): void {
    this.#last.fill(0)
    this.#listed = undefined
    this.#changedMs = nowMs
    for (let i = 0; i < NOTIFICATIONS_MAX && receive(this.fd) >= 0; i++);
  }

  tick(links: Links, nowMs: number): void {
    if (links === this.#listed || nowMs - this.#changedMs < SETTLE_MS || !this.#isSubscribed) return
    this.#listed = links
    for (const { ifindex } of links) {
      for (const isEgress of [false, true])
        if (isLast(ifindex, isEgress)) this.#last[2 * (ifindex % EXIT_LINKS) + Number(isEgress)] = ifindex
    }
  }

  close(): void {
    this.#last.fill(0)
    libc.close(this.fd)
  }
}

function isLast(ifindex: number, isEgress: boolean): boolean | undefined {
  const steering: readonly number[] = STEERING_PREFERENCES[isEgress ? 'egress' : 'ingress']
  return listFilters(ifindex, isEgress)?.every(
    ({ priority, kind, name }) =>
      priority < BYPASS_PREFERENCE ||
      (kind === 'u32' ? steering.includes(priority) : priority <= SKIPPED_PRIORITY_MAX && name.startsWith('dpr-')),
  )
}
