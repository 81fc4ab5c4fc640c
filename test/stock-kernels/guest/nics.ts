/**
 * Connects a lab's hosts to its switch through the VM's NICs instead of veth pairs. Like the NICs of cloud servers,
 * they deliver non-linear skbs, so the eBPF programs must pull headers from paged data.
 */
import { readdirSync, readFileSync } from 'node:fs'
import { inNamespace, runOk } from '../../../lab/command.ts'
import type { Lab } from '../../../lab/lab.ts'
import type { LabHostPlan } from '../../../lab/spec.ts'
import { topologyPlan } from '../../../lab/topology.ts'

export type Driver = 'virtio_net' | 'igb' | 'e1000e' | 'vmxnet3'
export type End = 'host' | 'switch'

export interface Wiring {
  readonly segments: number
  /** NIC driver of each host. The switch always has virtio NICs. */
  readonly drivers: readonly Driver[]
  /** What a host's eth0 is: its NIC, a VLAN on its NIC, or an active-backup bond of two NICs. */
  readonly link: 'nic' | 'vlan' | 'bond'
}

const VLAN = 42
/** Interval of a bond's ARP monitor. An emulated cable cannot report that its other end is down. */
const BOND_MONITOR_MS = 200

/** Names of the NICs of each host. */
export function nicsOf({ link }: Wiring): readonly string[] {
  return { nic: ['eth0'], vlan: ['nic0'], bond: ['nic0', 'nic1'] }[link]
}

/** Name of the switch port that is connected to a host's NIC. */
export const portOf = (host: string, nic: string): string => (nic === 'eth0' ? host : `${host}-${nic}`)

export interface Cable {
  /** Driver at the host's end. */
  readonly driver: Driver
  /** MAC address at each end. All NICs of a host have the same, because QEMU's vmxnet3 ignores a bond's change of it. */
  readonly macs: Readonly<Record<End, string>>
}

export function cablesOf(wiring: Wiring): Cable[] {
  return wiring.drivers.flatMap((driver, host) =>
    nicsOf(wiring).map((_, nic) => ({
      driver,
      macs: { host: `52:54:00:00:0${host}:ff`, switch: `52:54:00:00:0${host}:0${nic}` },
    })),
  )
}

/** Returns the first NIC with a MAC address that is not in use yet. */
function deviceWith(mac: string): string {
  const nics = readdirSync('/sys/class/net').filter((name) => name.startsWith('card'))
  return nics
    .toSorted((a, b) => Number(a.slice('card'.length)) - Number(b.slice('card'.length)))
    .find((name) => readFileSync(`/sys/class/net/${name}/address`, 'utf8').trim() === mac)!
}

/** Connects the hosts of a lab by the machine's cables. Nothing may use their network yet. */
export async function connectByNics(lab: Lab, wiring: Wiring): Promise<void> {
  const inSwitch = lab.namespace('switch')
  const { inside } = topologyPlan(lab.spec)
  const linesOf = (namespace: string): readonly string[] => inside.find((plan) => plan.namespace === namespace)!.ip
  const batch = (namespace: string, lines: readonly string[]): Promise<unknown> =>
    runOk(inNamespace(namespace, ['ip', '-batch', '-']), { input: `${lines.join('\n')}\n` })
  const cables = cablesOf(wiring)
  for (const host of lab.hosts) {
    const { name, namespace } = host
    await runOk(['ip', '-n', namespace, 'link', 'delete', 'eth0'])
    const ports = nicsOf(wiring).map((nic) => portOf(name, nic))
    for (const nic of nicsOf(wiring)) {
      const { macs } = cables.shift()!
      await runOk(['ip', 'link', 'set', deviceWith(macs.host), 'netns', namespace, 'name', nic])
      await runOk(['ip', 'link', 'set', deviceWith(macs.switch), 'netns', inSwitch, 'name', portOf(name, nic)])
    }
    await batch(namespace, [...stackedDevice(host, wiring), ...linesOf(namespace)])
    const attach = linesOf(inSwitch).find((line) => line.startsWith(`link set ${name} `))!
    await batch(
      inSwitch,
      wiring.link === 'vlan'
        ? [`link set ${ports[0]} up`, `link add ${name} link ${ports[0]} type vlan id ${VLAN}`, attach]
        : ports.map((port) => attach.replace(name, port)),
    )
  }
}

/** Lines for `ip -batch` that create eth0 on top of a host's NICs. */
function stackedDevice({ gateway }: LabHostPlan, { link }: Wiring): string[] {
  const bond = `type bond mode active-backup arp_interval ${BOND_MONITOR_MS} arp_ip_target ${gateway}`
  return {
    nic: [],
    vlan: ['link set nic0 up', `link add eth0 link nic0 type vlan id ${VLAN}`],
    bond: [`link add eth0 ${bond}`, 'link set nic0 master eth0', 'link set nic1 master eth0'],
  }[link]
}
