/** `dpr config` changes the services and the cluster key of five nodes under load, and no permitted request is lost. */
import { copyFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { expect, it, onTestFinished } from 'vitest'
import { stringify } from 'yaml'
import { ensureOperatorKey } from '../../cli/operator-key.ts'
import { clusterKeyFile } from '../../lab/files.ts'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { publicKeyOf } from '../../node/features/configuration/operator-key.ts'
import { temporaryDirectory } from '../temporary.ts'
import { logLines, sh, untilEligible, writeConfig } from './hosts.ts'
import type { Tally } from './tally-client-main.ts'

const HOSTS = ['h1', 'h2', 'h3', 'h4', 'h5']
const EXCLUDED = '10.9.0.10'
/** Every host listens on every port, so that a node that must not serve is noticed. h5 is the primary. */
const SERVER = `exec ${process.execPath} -e '
  const host = process.env.DPR_HOST
  for (const port of [80, 7000, 7001])
    require("node:http").createServer(({ url }, response) => {
      response.statusCode = url === "/primary" && host !== "h5" ? 503 : 200
      setTimeout(() => response.end(host), 20)
    }).listen(port)'`
const WEB = { protocol: 'tcp', port: 80 }
const PRIMARY = { mode: 'single-primary', targetPort: 7001, check: { type: 'http', path: '/primary' } }
const directory = temporaryDirectory('shared')
const KEY = join(directory, 'operator.key')

async function startCluster(network: 'own' | 'provider'): Promise<Lab> {
  const name = `${network.slice(0, 3)}${process.pid}`
  onTestFinished(() => labDown(name))
  const layout = { segments: 1, hostsPerSegment: 5, gossipPreset: 'wan' } as const
  const lab = await labUp({ name, network, ...layout, daemons: false, server: SERVER })
  const operatorKeys = [publicKeyOf(ensureOperatorKey(KEY).key)]
  for (const host of HOSTS) {
    const ownKey = join(directory, `${name}-${host}.key`)
    copyFileSync(clusterKeyFile(name), ownKey)
    writeConfig(lab, host, lab.paths(host).config, { operatorKeys, clusterKeyFile: ownKey })
    await lab.startDaemon(host)
  }
  await sh(lab, 'client', `ip address add ${EXCLUDED}/24 dev eth0`)
  await untilEligible(lab)
  return lab
}

/** Returns the time from the first node's receipt of the latest document to the last node's last step. */
function inForceMs(lab: Lab): number {
  const times = (event: string) =>
    HOSTS.map((host) => new Date(logLines(lab, host).findLast((line) => line.event === event)!.time).getTime())
  return Math.max(...times('services-in-force')) - Math.min(...times('document'))
}

it.each([
  ['floating-VIP', 'own'],
  ['node-IP', 'provider'],
] as const)('changes lose no request in %s mode', { tags: 'long' }, async (mode, network) => {
  const lab = await startCluster(network)
  const addresses = lab.hosts.map(({ address, published }) => (network === 'own' ? published[0]! : address))
  const urls = addresses.flatMap((address) => [80, 7000].map((port) => `http://${address}:${port}/`))
  const client = lab.spawn('client', [process.execPath, join(import.meta.dirname, 'tally-client-main.ts'), ...urls])
  const lines = createInterface({ input: client.stdout! })[Symbol.asyncIterator]()
  const tally = async (): Promise<Tally> => {
    client.stdin!.write('\n')
    return JSON.parse((await lines.next()).value as string) as Tally
  }
  const run = async (title: string, host: string, args: string[], servers: string): Promise<void> => {
    await sh(lab, host, `dpr config ${args.join(' ')} --key ${KEY}`)
    const [during, after] = [await tally(), await tally()]
    const time = args[0] === 'rotate-cluster-key' ? '' : `in force after ${inForceMs(lab)} ms, `
    console.log(`${mode}, ${title}: ${time}${during.requests} requests, slowest ${during.slowestMs} ms`)
    expect.soft([...during.failures, ...after.failures], title).toEqual([])
    expect.soft(after.servers['7000']!.join(' '), title).toBe(servers)
  }
  const apply = (title: string, host: string, keys: object, servers: string): Promise<void> => {
    const file = join(directory, 'services.yaml')
    const services = [WEB, { ...WEB, name: 'shop', port: 7000, ...keys }]
    writeFileSync(file, stringify({ services }, { aliasDuplicateObjects: false }))
    return run(title, host, ['apply', file], servers)
  }
  const askExcluded = (timeoutS: number): Promise<string> => {
    const requests = addresses.map(
      (address) => `curl -s -m ${timeoutS} --interface ${EXCLUDED} http://${address}:7000/ &`,
    )
    return sh(lab, 'client', `${requests.join(' ')} wait`)
  }

  expect((await tally()).failures).toEqual([])
  await apply('add', 'h1', { nodes: ['h1', 'h2'] }, 'h1 h2')
  const moved = { nodes: ['h4', 'h5'] }
  await apply('move', 'h2', moved, 'h4 h5')
  expect(await askExcluded(60)).toMatch(/^(h[45]){5}$/u)
  const restricted = { ...moved, allow: [CLIENT_ADDRESS] }
  await apply('restrict', 'h3', restricted, 'h4 h5')
  expect(await askExcluded(1)).toBe('')
  await apply('single-primary', 'h4', { ...restricted, ...PRIMARY }, 'h5')
  await run('rollback', 'h5', ['rollback'], 'h4 h5')
  const { keys } = await lab.status('h5')
  await run('key rotation', 'h1', ['rotate-cluster-key', '--yes'], 'h4 h5')
  expect((await lab.status('h5')).keys.map(({ fingerprint }) => fingerprint)).not.toContain(keys[0]!.fingerprint)
})
