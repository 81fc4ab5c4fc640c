/** Beside a ruleset that is too large to list. A wrapper around nft fails the commands that would read all of it. */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { beforeAll, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { removeAliasGuard } from '../../../datapath/host/alias-guard.ts'
import { removeYieldTables } from '../../../datapath/host/arp-suppression.ts'
import type { HostContext } from '../../../datapath/host/host-context.ts'
import type { HostPlan } from '../../../datapath/host/plan.ts'
import { RelayZone } from '../../../datapath/host/relay-zone.ts'
import { TableWriter } from '../../../datapath/host/table-writer.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { HostPorts } from '../../../node/features/kubernetes/host-ports.ts'
import { ALIAS_RANGE } from '../../../system/ip/alias-address.ts'
import { createCommands } from '../../../system/linux/command.ts'
import { FakeApiServer } from '../../node/features/kubernetes/fake-api-server.ts'
import { configOf, NODE_IPS, nodeOf } from '../../node/features/kubernetes/fixtures.ts'

const NFT = execFileSync('sh', ['-c', 'command -v nft'], { encoding: 'utf8' }).trim()
const nft = (script: string) => execFileSync(NFT, [script], { encoding: 'utf8' })
const addNat = (table: string, port: number) =>
  nft(`table ${table} { chain c { type nat hook prerouting priority -100; tcp dport ${port} redirect to 1; }; }`)

let directory: string
const failedListings = () => readFileSync(join(directory, 'failed'), 'utf8').length

beforeAll(() => {
  enterOwnNetworkNamespace()
  execFileSync('ip', ['link', 'set', 'lo', 'up'])
})

beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'dpr-ruleset-'))
  const script = `#!/bin/sh
    case $* in *ruleset|*tables|*kube-proxy|*huge) echo >>${directory}/failed; exit 1; esac
    exec ${NFT} "$@"`
  writeFileSync(join(directory, 'nft'), script, { mode: 0o755 })
  writeFileSync(join(directory, 'failed'), '')
  vi.stubEnv('PATH', `${directory}:${process.env['PATH']}`)
  nft('flush ruleset')
  addNat('ip kube-proxy', 80)
  return () => {
    vi.unstubAllEnvs()
    rmSync(directory, { recursive: true })
  }
})

it.each([
  ['ip dpr_alias', removeAliasGuard],
  ['ip6 dpr_yield', removeYieldTables],
])('the leftover table %s is removed', async (table, remove) => {
  nft(`add table ${table}`)
  const commands = createCommands()
  const entries = { steered: [ALIAS_RANGE.split('/')[0]], yields: ['arp dpr_yield', 'ip6 dpr_yield'] }
  const journal = async () => ({ entries, record: async () => undefined })
  await remove({ commands, tables: new TableWriter(commands), journal } as unknown as HostContext)
  expect(nft('list tables')).toBe('table ip kube-proxy\n')
})

it.each([
  { chains: 1, listings: 1 },
  { chains: 1_000, listings: 0 },
])(
  'with $chains more chains, families with NAT get the zone after $listings listings',
  async ({ chains, listings }) => {
    nft(Array.from({ length: chains }, (_, at) => `add chain ip kube-proxy c${at};`).join(''))
    addNat('ip6 dpr_guard', 81)
    const zone = new RelayZone(createCommands(), { info: () => undefined, warn: () => undefined })
    const plan: HostPlan = {
      device: 'dpr0',
      interfaces: [],
      vips: ['10.78.0.1', 'fd78::1'],
      clamps: [],
      hasFloatingIps: true,
    }
    const zoned: string[][] = []
    const install = () => zone.install(plan, async (tracking) => void zoned.push(Object.keys(tracking)))
    await install()
    addNat('inet host', 82)
    await install()
    expect([zoned, failedListings()]).toEqual([[['ip'], ['ip', 'ip6']], listings])
  },
)

async function watchPorts() {
  const state = { nowMs: 0, hasFailed: false }
  const ports = new HostPorts({
    config: configOf(NODE_IPS),
    client: (await FakeApiServer.start()).client(),
    objects: () => ({ services: [], slices: [], nodes: [nodeOf('n1')] }),
    failed: (task, reason) => void (task === 'ports' && (state.hasFailed = reason !== undefined)),
    nowMs: () => state.nowMs++,
  })
  onTestFinished(() => ports.close())
  return { state, ports }
}

it("a Kubernetes node finds the host's DNAT ports without kube-proxy's rules", async () => {
  addNat('ip nat', 81)
  addNat('inet host', 82)
  nft('add table ip huge')
  const { ports } = await watchPorts()
  expect([[...(await ports.current()).keys()], failedListings()]).toEqual([['tcp/81', 'tcp/82'], 0])
})

it('a failed listing keeps the known DNAT ports, and is reported until one succeeds', async () => {
  addNat('ip nat', 81)
  const { state, ports } = await watchPorts()
  const after = async (ms: number) => {
    state.nowMs += ms
    return [(await ports.current()).has('tcp/81'), state.hasFailed, failedListings()]
  }
  await after(0)
  addNat('ip huge', 82)
  expect(await after(1_000)).toEqual([true, true, 1])
  expect(await after(0)).toEqual([true, true, 1])
  nft('delete table ip huge')
  expect(await after(1_000)).toEqual([true, false, 1])
})
