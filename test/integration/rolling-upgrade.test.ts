/**
 * A rolling upgrade from the previous release and back, in a cluster with a shared document. No held connection may be
 * lost, and a client that the document excludes must not be served at any moment.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { CLIENT_ADDRESS, SERVICE_PORT, urlOf, type LabSpecOptions } from '../../lab/spec.ts'
import { bareLab } from '../lab/labs.ts'
import { olderDaemon, PREVIOUS_RELEASE } from '../older-version.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { metric, sh, SUPERVISED, untilConverged, untilEligible, writeConfig } from './hosts.ts'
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
])('%s', { tags: 'long' }, async (_, options) => {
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
