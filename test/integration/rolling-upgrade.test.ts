/**
 * A rolling upgrade from the previous release and back. No connection may be lost. Unchanged files must not show as
 * differing settings, and a client that a shared document excludes must not be served at any moment.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect, it, onTestFinished } from 'vitest'
import { parse, stringify } from 'yaml'
import { clusterKeyFile, wireguardPrefix } from '../../lab/files.ts'
import type { Lab } from '../../lab/lab.ts'
import { ProbeClient, SteadyClient } from '../../lab/load/clients.ts'
import { CLIENT_ADDRESS, SERVICE_PORT, urlOf, type LabSpecOptions } from '../../lab/spec.ts'
import { bareLab } from '../lab/labs.ts'
import { olderDaemon, PREVIOUS_RELEASE } from '../older-version.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { metric, sh, SUPERVISED, untilConverged, untilEligible, untilStatus, writeConfig } from './hosts.ts'
import { expectSurvival } from './long-lived-flows.ts'

const EXCLUDED = '10.9.0.10'
const HOSTS = ['h1', 'h2']
const directory = temporaryDirectory('rolling-upgrade')

/** Connects from the excluded address again and again. @returns a function that stops, and returns the responses */
function connectExcluded(lab: Lab, addresses: readonly string[]): () => Promise<string> {
  const stopFile = join(directory, `${lab.name}.stop`)
  const urls = addresses.map((address) => urlOf(address)).join(' ')
  const script = `until [ -e ${stopFile} ]; do curl -sZ --parallel-immediate --connect-timeout 0.2 --interface ${EXCLUDED} ${urls}; done`
  const responses = text(lab.spawn('client', ['sh', '-c', script], ['ignore', 'pipe', 'ignore']).stdout!)
  return () => {
    writeFileSync(stopFile, '')
    return responses
  }
}

it.each<[title: string, options: LabSpecOptions]>([
  ['floating VIPs on one segment', { segments: 1, hostsPerSegment: 2 }],
  ['floating VIPs with IPIP', { segments: 2, hostsPerSegment: 1 }],
  ['encrypted node-IP mode', { segments: 1, hostsPerSegment: 2, network: 'provider', encryption: 'all' }],
])('a shared document, %s', { tags: 'long' }, async (_, options) => {
  const previous = olderDaemon(join(directory, 'previous'), PREVIOUS_RELEASE)
  const lab = await bareLab({ ...options, policy: 'ring', datapath: 'bpf' })
  const addresses = lab.hosts.map(({ published, address }) => published[0] ?? address)
  const [key, file] = ['operator.key', 'services.yaml'].map((name) => join(directory, `${lab.name}-${name}`))
  const dpr = async (wrapper: readonly string[], ...args: string[]): Promise<string> => {
    const { code, stdout, stderr } = await lab.exec('h1', [...wrapper, 'dpr', ...args, '--key', key!])
    expect(code, stderr).toBe(0)
    return stdout.trim()
  }
  const apply = (wrapper: readonly string[], ...allow: string[]) => {
    writeFileSync(file!, JSON.stringify({ services: [{ protocol: 'tcp', port: SERVICE_PORT, allow }] }))
    return dpr(wrapper, 'config', 'apply', file!)
  }

  await sh(lab, 'client', `ip address add ${EXCLUDED}/24 dev eth0`)
  const config = { operatorKeys: [await dpr(previous, 'config', 'keygen')], exits: { restartLeaseMs: 120_000 } }
  for (const host of HOSTS) {
    writeConfig(lab, host, lab.paths(host).config, config)
    await lab.startDaemon(host, [...SUPERVISED, ...previous])
  }
  await untilEligible(lab)
  await apply(previous, CLIENT_ADDRESS)
  const stopExcluded = connectExcluded(lab, addresses)
  const counts = { echo: 12, idle: 12, receive: 4 }
  const held = new SteadyClient(lab, addresses, { counts, intervalMs: 200, timeoutMs: 120_000 }, 1)
  onTestFinished(() => held.kill())
  await expectSurvival(held)
  const paths = new Set(held.opened.values().map(({ address, host }) => `${address} ${host}`))
  expect(paths.size, 'every node serves every address').toBe(HOSTS.length ** 2)

  const steps = [[], previous].flatMap((wrapper) => HOSTS.map((host) => ({ host, wrapper })))
  for (const [index, { host, wrapper }] of steps.entries()) {
    await lab.restartDaemon(host, [...SUPERVISED, ...wrapper])
    await untilConverged(lab, HOSTS)
    await expectSurvival(held)
    // Each mix of versions must pass a new document on.
    await apply(index < 2 ? [] : previous, CLIENT_ADDRESS, `198.51.100.${index}`)
    for (const one of HOSTS) {
      expect(await metric(lab, one, 'dpr_document_version')).toBe(index + 2)
      const drops = () => metric(lab, one, 'dpr_packets_dropped_total{reason="denied"}')
      const before = await drops()
      await eventually(`drops of the excluded client on ${one}`, drops, (count) => count > before)
    }
  }
  await held.end()
  expect(Array.from(held.ended.values(), ({ how }) => how)).toEqual(Array(held.wanted).fill('closed'))
  expect(await stopExcluded()).toBe('')
})

type Mode = 'floating-VIP' | 'node-IP'

/** Writes the file of a host, as the previous release's `dpr init` does, or with only the keys that it requires. */
async function writeFile(lab: Lab, name: string, mode: Mode, init: readonly string[] | undefined): Promise<void> {
  const { address, published } = lab.host(name)
  const paths = lab.paths(name)
  const seeds = HOSTS.filter((other) => other !== name).map((other) => lab.host(other).address)
  const { publishedRanges } = parse(readFileSync(paths.config, 'utf8'))
  let keys: object = {
    name,
    nodeAddress: address,
    gossip: { seeds },
    services: [{ protocol: 'tcp', port: SERVICE_PORT }],
    ...(mode === 'node-IP' ? { publishNodeAddress: true, publishedRanges: [] } : { publishedRanges, published }),
  }
  if (init !== undefined) {
    const dir = join(directory, `${lab.name}-${name}`)
    const vips = mode === 'node-IP' ? [] : [`--published=${published.join()}`, `--published-ranges=${publishedRanges}`]
    const flags = [`--dir=${dir}`, `--name=${name}`, `--node-address=${address}`, `--seeds=${seeds.join()}`, ...vips]
    const { code, stderr } = await lab.exec(name, [...init, 'dpr', 'init', ...flags], { timeoutMs: 120_000 })
    expect(code, stderr).toBe(0)
    keys = { ...parse(readFileSync(join(dir, 'config.yaml'), 'utf8')), operatorKeys: undefined }
  }
  const shared = { clusterKeyFile: clusterKeyFile(lab.name), exits: { restartLeaseMs: 120_000 } }
  const own = { stateDirectory: paths.state, runtimeDirectory: paths.runtime }
  const wireguard = { device: `${wireguardPrefix(lab.name)}${name}` }
  writeFileSync(paths.config, stringify({ ...keys, ...shared, ...own, wireguard }))
}

it.each<[files: string, mode: Mode]>([
  ['minimal files', 'floating-VIP'],
  ['minimal files', 'node-IP'],
  ['the files of dpr init', 'floating-VIP'],
  ['the files of dpr init', 'node-IP'],
])('%s in %s mode', { tags: 'long' }, async (files, mode) => {
  const previous = olderDaemon(join(directory, 'previous'), PREVIOUS_RELEASE)
  const lab = await bareLab({ segments: 1, hostsPerSegment: 2 })
  const addresses = lab.hosts.map(({ published, address }) => (mode === 'node-IP' ? address : published[0]!))
  for (const host of HOSTS) await writeFile(lab, host, mode, files === 'minimal files' ? undefined : previous)
  for (const host of HOSTS) await lab.startDaemon(host, [...SUPERVISED, ...previous])
  await untilEligible(lab)
  await untilConverged(lab, HOSTS)

  // An idle cluster redirects nothing by itself.
  await sh(lab, 'h1', 'dpr policy set ring')
  await untilStatus(lab, 'h2', ({ policy }) => policy === 'ring')
  const counts = { echo: 12, idle: 12, receive: 4 }
  const held = new SteadyClient(lab, addresses, { counts, intervalMs: 200, timeoutMs: 120_000 }, 1)
  onTestFinished(() => held.kill())
  await expectSurvival(held)
  const paths = new Set(held.opened.values().map(({ address, host }) => `${address} ${host}`))
  expect(paths.size, 'every node serves every address').toBe(HOSTS.length ** 2)
  await sh(lab, 'h1', 'dpr policy reset')
  const probes = addresses.map((address) => new ProbeClient(lab, address, 200, 60_000))
  onTestFinished(async () => void (await Promise.all(probes.map((probe) => probe.end()))))

  const replaceAll = async (wrapper: readonly string[]): Promise<void> => {
    for (const host of HOSTS) {
      await lab.restartDaemon(host, [...SUPERVISED, ...wrapper])
      await untilConverged(lab, HOSTS)
      await expectSurvival(held, 3_000)
      for (const one of HOSTS) {
        const codes = (await lab.status(one)).conditions.map(({ code }) => code)
        expect(codes.filter((code) => /differ/u.test(code) && code !== 'version-differs')).toEqual([])
      }
    }
  }
  await replaceAll([])
  if (mode === 'node-IP') {
    for (const host of HOSTS) await untilStatus(lab, host, ({ encryption }) => encryption !== null)
    await expectSurvival(held)
    // The one step of a rollback: the previous release does not encrypt by default.
    for (const host of HOSTS) writeConfig(lab, host, lab.paths(host).config, { encryption: 'all' })
  }
  await replaceAll(previous)

  await Promise.all([held.end(), ...probes.map((probe) => probe.end(120_000))])
  expect(Array.from(held.ended.values(), ({ how }) => how)).toEqual(Array(held.wanted).fill('closed'))
  for (const { attempts } of probes) expect(new Set(attempts.map(({ kind }) => kind))).toEqual(new Set([null]))
})
