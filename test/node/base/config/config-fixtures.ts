/** Configuration files and helpers for the configuration tests. */
import { expect } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { NodeError, errorLines } from '../../../../node/base/errors.ts'

export const MINIMAL = `name: h1
nodeAddress: 10.1.0.1
publishedRanges: ["10.1.0.96/28"]
services: [{ protocol: tcp, port: 80 }]
`

export const FULL = `name: h1
nodeAddress: 10.1.0.1
clusterKeyFile: /etc/dpr/cluster.key
gossip:
  port: 7601
  seeds: ["10.1.0.2:7600"]
  mdns: true
  preset: wan
  allow: [12D3KooWLqLxEfJ9nDdEe8Kh8PFvNPQRYDQBwyL7CMM7HhVd5LsX]
  otherClusterKeyFiles: [/etc/dpr/next.key]
publishedRanges: ["10.1.0.96/28"]
published: ["10.1.0.101"]
anycast: ["10.1.0.110"]
services: [{ protocol: tcp, port: 80 }, { protocol: tcp, port: 443 }]
attachments: [{ interface: eth0, segment: lan-a }, { interface: eth1 }]
policy: { name: ring, tolerance: 0.1, z: 0, minLoad: 0, slowStartMs: 0 }
capacity: 2.5
load: { source: flows, fullAt: 50 }
datapath:
  { engine: tun, device: dpr1, flowTableEntries: 4096, bypass: false, workers: auto }
addressing: ipip
stateDirectory: /tmp/state
runtimeDirectory: /tmp/run
hooks: { announce: /opt/announce }
exits: { restartLeaseMs: 20000, drainTimeoutMs: 0 }
metrics: { listen: "0.0.0.0:9600" }
log: { level: debug, format: pretty }
`

/** Remedies that several error messages share. */
export const UNICAST = 'use a unicast IPv4 address such as 10.1.0.1'
export const SEED = 'use the address or host name of another node, such as 10.1.0.2 or "10.1.0.2:7600"'
export const PORT = 'use an integer from 1 to 65535'
export const ONE_ADDRESS =
  'use a single /32 block, such as ["10.1.0.101/32"], on every node, or use another addressing mode'

/** Lines with which the text is refused, without `dpr: E_CONFIG_INVALID: `. */
export function refusals(text: string, env: Record<string, string> = {}, flags: Record<string, string> = {}): string[] {
  try {
    parseConfig(text, 'c.yaml', env, flags)
  } catch (error) {
    expect(error).toBeInstanceOf(NodeError)
    expect(error).toMatchObject({ code: 'E_CONFIG_INVALID', exitCode: 4 })
    return errorLines(error).map((line) => line.replace('dpr: E_CONFIG_INVALID: ', ''))
  }
  return []
}

/** Replaces or adds one line of MINIMAL; the line's key decides which. */
export function withLine(line: string): string {
  const key = line.split(':', 1)[0]!
  const kept = MINIMAL.split('\n').filter((present) => present !== '' && !present.startsWith(`${key}:`))
  return [...kept, line].join('\n')
}
