/**
 * IPv6-only hosts in node-IP mode. They join the cluster and redirect connections over IPv6. In a cluster with
 * dual-stack nodes, they serve the IPv6 clients.
 */
import { randomBytes } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { powerOff } from '../../lab/power.ts'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6 } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { GETS, sha256 } from './nginx.ts'
import { LARGE_BYTES, telling } from './whoami-server.ts'
import { temporaryDirectory } from '../temporary.ts'
import { untilSeen } from './hosts.ts'

const [program, ...words] = telling('$DPR_HOST')
const SERVER = `exec ${program} -e '${words[1]!.replaceAll("'", `'"'"'`)}' "$DPR_HOST"`
const URL = 'http://[2001:db8:0:1::1]/'

const name = `alone${process.pid}`
const directory = temporaryDirectory('ipv6-only')
afterEach(() => labDown(name))

/** Hosts that answer some GETs, and the client that they see. */
async function answers(lab: Lab, url: string): Promise<string[]> {
  const { stdout, stderr } = await lab.exec('client', [
    ...GETS,
    '--fail-early',
    ...Array.from({ length: 9 }, () => url),
  ])
  expect(stderr).toBe('')
  return [...new Set(stdout.trim().split('\n'))].toSorted()
}

const servedBy = (hosts: readonly string[], client: string): string[] => hosts.map((host) => `${host} ${client}`)

it('with both datapaths, all nodes serve clients of one node IP, client IPs and files are preserved, and a host failure breaks only its own connections', async () => {
  const urls = [URL, 'http://[2001:db8:0:2::1]/']
  const hosts = ['h1', 'h2', 'h3']
  const lab = await labUp({
    name,
    datapath: 'bpf',
    overrides: { h2: { datapath: { engine: 'tun' } } },
    policy: 'ring',
    network: 'provider',
    family: '6',
    segments: 3,
    hostsPerSegment: 1,
    server: SERVER,
  })
  for (const url of urls) expect(await answers(lab, url)).toEqual(servedBy(hosts, CLIENT_ADDRESS_IPV6))

  const file = join(directory, 'file')
  const bytes = randomBytes(LARGE_BYTES)
  writeFileSync(file, bytes)
  // The ring gives each transfer to another host.
  const transfers = urls.flatMap((url) => hosts.map(() => url))
  for (const url of transfers) {
    const posted = await lab.exec('client', [...GETS, '-m', '60', '-H', 'Expect:', '--data-binary', `@${file}`, url])
    expect(posted.stdout).toBe(sha256(bytes))
  }
  for (const url of transfers) {
    const { stdout } = await lab.exec('client', [...GETS, '-m', '60', `${url}large`])
    expect(stdout.length).toBe(LARGE_BYTES)
  }

  await powerOff(lab, 'h3')
  for (const host of ['h1', 'h2']) await untilSeen(lab, host, 'h3', 'dead')
  for (const url of urls) expect(await answers(lab, url)).toEqual(servedBy(['h1', 'h2'], CLIENT_ADDRESS_IPV6))
})

it('in a dual-stack cluster, an IPv6-only node serves IPv6 clients and its peers serve IPv4 clients', async () => {
  const alone = { nodeAddress: '2001:db8:0:3::1', nodeAddressIpv6: undefined }
  const lab = await labUp({
    name,
    policy: 'ring',
    network: 'provider',
    family: 'both',
    encryption: 'all',
    segments: 3,
    hostsPerSegment: 1,
    server: SERVER,
    overrides: { h3: alone },
  })
  expect(await answers(lab, URL)).toEqual(servedBy(['h1', 'h2', 'h3'], CLIENT_ADDRESS_IPV6))
  expect(await answers(lab, 'http://10.1.0.1/')).toEqual(servedBy(['h1', 'h2'], CLIENT_ADDRESS))
  expect(await answers(lab, 'http://[2001:db8:0:3::1]/')).toEqual(servedBy(['h1', 'h2', 'h3'], CLIENT_ADDRESS_IPV6))
})
