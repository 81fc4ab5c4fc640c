/** The lists of checks, each with the machine that it needs. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { daemonCommand } from '../../../lab/programs.ts'
import { CLUSTER_CHECKS, programChecks, type Check, type Kernel } from './checks.ts'
import { bondChecks, driverChecks, DRIVERS, vlanChecks } from './drivers.ts'
import type { Wiring } from './nics.ts'
import { VPN_CHECKS } from './vpn.ts'

/** Debian's name for a build of the kernel. */
export type Flavor = 'amd64' | 'arm64' | 'arm64-16k'

interface List {
  readonly flavor: Flavor
  readonly wiring: Wiring
  readonly checks: () => readonly Check[]
}

const VIRTIO: Wiring = { segments: 2, drivers: ['virtio_net', 'virtio_net', 'virtio_net', 'virtio_net'], link: 'nic' }

export const LISTS = {
  programs: { flavor: 'amd64', wiring: VIRTIO, checks: programChecks },
  cluster: { flavor: 'amd64', wiring: VIRTIO, checks: () => CLUSTER_CHECKS },
  vpn: {
    flavor: 'amd64',
    wiring: { segments: 1, drivers: ['virtio_net', 'virtio_net'], link: 'nic' },
    checks: vpnChecks,
  },
  'arm64-4k': { flavor: 'arm64', wiring: VIRTIO, checks: () => arm64Checks(4) },
  'arm64-16k': { flavor: 'arm64-16k', wiring: VIRTIO, checks: () => arm64Checks(16) },
  drivers: { flavor: 'amd64', wiring: { segments: 1, drivers: DRIVERS, link: 'nic' }, checks: driverChecks },
  vlans: { flavor: 'amd64', wiring: { segments: 1, drivers: DRIVERS, link: 'vlan' }, checks: vlanChecks },
  bonds: { flavor: 'amd64', wiring: { segments: 1, drivers: DRIVERS, link: 'bond' }, checks: bondChecks },
} as const satisfies Record<string, List>

export type CheckList = keyof typeof LISTS

export function checksOn(kernel: Kernel, list: CheckList): Check[] {
  return LISTS[list].checks().filter(({ on }) => on === undefined || on.includes(kernel))
}

function vpnChecks(): Check[] {
  return VPN_CHECKS.map(({ name, run }, i) => ({
    name,
    run: async (machine) => run(i === 0 ? await machine.build() : machine.stage),
  }))
}

function arm64Checks(pageKib: number): Check[] {
  const installed: Check = {
    name: `the arm64 package is installed on a kernel with ${pageKib} KiB pages`,
    run: () => {
      assert.equal(/KernelPageSize: +(\d+)/u.exec(readFileSync('/proc/self/smaps', 'utf8'))?.[1], `${pageKib}`)
      const status = execFileSync('dpkg-query', ['-W', '-f', '${Architecture} ${Status}', 'dpr'], { encoding: 'utf8' })
      assert.equal(status, 'arm64 install ok installed')
      assert.equal(daemonCommand('')[0], '/usr/lib/dpr/current/cli/dpr')
    },
  }
  return [installed, ...programChecks(), ...CLUSTER_CHECKS]
}
