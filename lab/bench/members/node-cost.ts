/**
 * Measures the CPU time and memory of a node in the README's quick start, beside keepalived with HAProxy on equal
 * hosts. The clusters run at the same time, first idle and then with light traffic.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { parse } from 'yaml'
import { pauseRun, type RunContext } from '../context.ts'
import { count, percentOfCore } from '../format.ts'
import { startDaemons } from '../hosts/init-labs.ts'
import { processSeconds, programSeconds, residentMiB } from '../kernel-counts.ts'
import { benchLab, runOn, runWorkload } from '../labs.ts'
import { KEEPALIVED_SETTINGS, startKeepalived } from '../peers/keepalived.ts'
import { sum } from '../statistics.ts'
import { failedChecks, type ResultTable, tableOf } from '../tables.ts'
import { isInstalled } from '../../command.ts'
import { hostConfig } from '../../files.ts'
import { onEveryHost } from '../../overrides.ts'
import type { Lab } from '../../lab.ts'
import { isAlive, processesInNamespaces, processWords } from '../../processes.ts'
import { NGINX_TLS_SERVER } from '../../server/nginx.ts'

const NODES = 3
const SHAPE = { segments: 1, hostsPerSegment: NODES, server: NGINX_TLS_SERVER, daemons: false } as const
/** For each node. */
const CONNECTIONS_PER_SECOND = 15
/** Time for the JIT compilation that follows the start of traffic, as a share of the measured time. */
const WARM_UP_SHARE = 0.5
const MIB = 2 ** 20

interface Contender {
  name: string
  lab: Lab
  addresses: string[]
  /** Undefined for a release whose status lacks these figures. */
  memoryOf(host: string): Promise<{ totalBytes: number; mapsBytes: number } | undefined>
}

/** @param baseline the `dpr` command of another release, which runs as a third cluster */
export async function nodeCostTable(
  context: RunContext,
  { settleMs, seconds, baseline }: { settleMs: number; seconds: number; baseline: string | undefined },
): Promise<ResultTable> {
  const hasReference = isInstalled('keepalived') && isInstalled('haproxy')
  const all = [await startDpr(context)]
  if (hasReference) all.push(await startReference(context))
  if (baseline) all.push(await startDpr(context, baseline))
  await pauseRun(context, settleMs)
  const idle = await Promise.all(all.map((one) => measure(context, one, 'idle', seconds)))
  const busy = await Promise.all(all.map((one) => measureBusy(context, one, seconds)))
  return tableOf({
    title: `One of ${NODES} nodes, beside keepalived with HAProxy`,
    how:
      `Means per node over ${seconds} s, for all processes except nginx, which serves ports 80 and 443. DPR runs in ` +
      `node-IP mode with WireGuard and the settings of dpr init.\n${KEEPALIVED_SETTINGS}`,
    rows: [...idle, ...busy],
    columns: {
      'CPU, % of a core': ({ share }) => percentOfCore(share),
      'total memory': ({ totalBytes }) => showMemory(totalBytes),
      'of which eBPF maps': ({ mapsBytes }) => showMemory(mapsBytes),
    },
    remarks: [
      "DPR's memory is that of dpr status, with tables sized for this machine. The other figure is the sum of the RSS.",
      'Packet processing outside these processes is not counted, which includes the eBPF programs.',
      ...(hasReference ? [] : ['The reference is not installed: apt-get install keepalived haproxy']),
    ],
  })
}

function showMemory(bytes: number): string {
  return Number.isNaN(bytes) ? '–' : `${count(bytes / MIB)} MiB`
}

async function startDpr(context: RunContext, baseline?: string): Promise<Contender> {
  const name = context.options.lab + (baseline ? 'b' : '')
  const lab = await benchLab(context, { ...SHAPE, name, network: 'provider', encryption: 'all' })
  const spec = { ...lab.spec, overrides: onEveryHost(lab.spec, await initSections(lab, baseline)) }
  for (const host of lab.hosts) writeFileSync(lab.paths(host.name).config, hostConfig(spec, host))
  const addresses = lab.hosts.map(({ address }) => address)
  await startDaemons(context, lab, addresses[0]!, baseline)
  const memoryOf = async (host: string) => (await lab.status(host)).memory
  return { name: baseline ? 'baseline release' : 'DPR', lab, addresses, memoryOf }
}

/** Runs `dpr init`, because its settings depend on the release and on the machine's memory. */
async function initSections(lab: Lab, dpr = 'dpr'): Promise<Record<string, unknown>> {
  const directory = join(lab.paths('h1').directory, 'init')
  const node = ['--name', 'h1', '--node-address', lab.host('h1').address]
  await runOn(lab, 'h1', [dpr, 'init', '--dir', directory, ...node, '--services', 'tcp/80,tcp/443'])
  const written = parse(readFileSync(join(directory, 'config.yaml'), 'utf8')) as Record<string, object>
  const { services, load, datapath, operatorKeys: _unused, ...others } = written
  const ofLab = parse(hostConfig(lab.spec, lab.host('h1'))) as object
  return {
    ...Object.fromEntries(Object.entries(others).filter(([key]) => !(key in ofLab))),
    services,
    load,
    datapath: { ...datapath, engine: lab.spec.datapath },
  }
}

async function startReference(context: RunContext): Promise<Contender> {
  const lab = await benchLab(context, { ...SHAPE, name: `${context.options.lab}k` })
  const memoryOf = async (host: string) => ({
    totalBytes: MIB * sum(processesOf(lab, host), ({ pid }) => residentMiB(pid)),
    mapsBytes: 0,
  })
  return { name: 'keepalived and HAProxy', lab, addresses: [await startKeepalived(context, lab)], memoryOf }
}

function processesOf(lab: Lab, host: string) {
  const all = processesInNamespaces([lab.namespace(host)])
  return all.filter(({ pid }) => processWords(pid, 'cmdline')[0]?.startsWith('nginx') === false)
}

async function measure(context: RunContext, contender: Contender, traffic: string, seconds: number) {
  const { lab } = contender
  const found = lab.hosts.flatMap(({ name }) => processesOf(lab, name))
  // A short command, such as `wg`, is counted through its parent.
  await pauseRun(context, 1_000)
  const processes = found.filter(isAlive)
  const cpuSeconds = (): number => sum(processes, ({ pid }) => processSeconds(pid) + programSeconds(pid))
  const before = cpuSeconds()
  await pauseRun(context, seconds * 1_000)
  const share = (cpuSeconds() - before) / seconds / NODES
  const memory = await Promise.all(lab.hosts.map(({ name }) => contender.memoryOf(name)))
  const mean = (key: 'totalBytes' | 'mapsBytes'): number => sum(memory, (one) => one?.[key] ?? Number.NaN) / NODES
  return { name: `${traffic}: ${contender.name}`, share, totalBytes: mean('totalBytes'), mapsBytes: mean('mapsBytes') }
}

async function measureBusy(context: RunContext, contender: Contender, seconds: number) {
  const warmUpSeconds = WARM_UP_SHARE * seconds
  const duration = warmUpSeconds + seconds + 1
  const urls = contender.addresses.flatMap((address) => ['--url', `http://${address}`])
  const args = ['get', ...urls, '--rate', `${NODES * CONNECTIONS_PER_SECOND}`, '--duration-s', `${duration}`]
  const traffic = `${CONNECTIONS_PER_SECOND} connections a second`
  const [cost, { failed }] = await Promise.all([
    pauseRun(context, warmUpSeconds * 1_000).then(() => measure(context, contender, traffic, seconds)),
    runWorkload(context, contender.lab, args, duration),
  ])
  return { ...cost, problems: failedChecks(failed > 0 && `${failed} requests failed`) }
}
