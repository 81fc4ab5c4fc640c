/** Assigns the set-ups to clusters of two hosts. Daemon starts dominate the cost, so compatible set-ups share a cluster. */
import { globSync } from 'node:fs'
import { basename, join } from 'node:path'
import type { SetUp, Supervisor } from './set-up.ts'

/** The set-ups of each host in the shared clusters. Any other set-up gets its own cluster. */
const SHARED: readonly Record<Supervisor, readonly string[]>[] = [
  { systemd: ['plain'], loop: ['ingress-qdisc', 'marks-of-two-uplinks'] },
  {
    systemd: ['iptables-services-from-dpr0', 'key-of-another-user'],
    loop: ['nftables-services-from-dpr0', 'directories-for-a-group'],
  },
  {
    systemd: ['checkout'],
    loop: ['directories-of-another-user', 'key-of-another-user', 'nftables-services-from-eth0'],
  },
]

export interface HostPlan {
  supervisor: Supervisor
  setUps: readonly SetUp[]
}

export interface ClusterPlan {
  what: string
  hosts: readonly HostPlan[]
}

/** @param chosen names of set-ups that each get their own cluster; by default, all set-ups run */
export async function clusterPlans(chosen?: readonly string[]): Promise<ClusterPlan[]> {
  if (chosen !== undefined) return Promise.all(chosen.map(ownCluster))
  const shared = SHARED.flatMap((hosts) => Object.values(hosts).flat())
  const others = globSync(join(import.meta.dirname, 'set-ups', '*.ts'))
    .map((file) => basename(file, '.ts'))
    .filter((name) => !shared.includes(name))
  return Promise.all([...SHARED.map(sharedCluster), ...others.toSorted().map(ownCluster)])
}

async function load(name: string): Promise<SetUp> {
  return ((await import(join(import.meta.dirname, 'set-ups', `${name}.ts`))) as { default: SetUp }).default
}

async function ownCluster(name: string): Promise<ClusterPlan> {
  const setUp = await load(name)
  return planOf(
    (['systemd', 'loop'] as const).map((usual) => ({ supervisor: setUp.supervisor ?? usual, setUps: [setUp] })),
  )
}

async function sharedCluster({ systemd, loop }: (typeof SHARED)[number]): Promise<ClusterPlan> {
  return planOf([
    { supervisor: 'systemd', setUps: await Promise.all(systemd.map(load)) },
    { supervisor: 'loop', setUps: await Promise.all(loop.map(load)) },
  ])
}

function planOf(hosts: readonly HostPlan[]): ClusterPlan {
  const all = [...new Set(hosts.flatMap(({ setUps }) => setUps))]
  return { what: all.map(({ what }) => what).join('; '), hosts }
}
