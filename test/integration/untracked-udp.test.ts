/** A daemon starts in node-IP mode on a host that already serves UDP sessions. */
import { expect, it, onTestFinished } from 'vitest'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { answersDns, ask, DNS_SERVER, hostOf, WHO } from './dns-server.ts'
import { sh } from './hosts.ts'

const NODE_IP = '10.1.0.1'
const SESSIONS = [20_000, 20_001, 20_002, 20_003]
const services = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'udp', port: 53 },
]

it.each(['bpf', 'tun'] as const)('%s datapath: the sessions stay, and later flows are balanced', async (datapath) => {
  const name = `unt${datapath}${process.pid}`
  onTestFinished(() => labDown(name))
  const shape = { network: 'provider', segments: 1, hostsPerSegment: 2 } as const
  const overrides = { h1: { services }, h2: { services } }
  const lab = await labUp({ name, ...shape, datapath, policy: 'ring', server: DNS_SERVER, overrides })
  const backendsOf = async (ports: number[]) => (await ask(lab, NODE_IP, WHO, ports)).map(hostOf)
  await answersDns(lab)
  await sh(lab, 'h1', 'dpr node stop --timeout 0s')
  const seen = new Set(await backendsOf(SESSIONS))

  await lab.restartDaemon('h1')
  let port = 21_000
  await eventually(
    'backends of new flows',
    async () => {
      for (const host of await backendsOf(SESSIONS)) seen.add(host)
      return backendsOf([port++, port++])
    },
    (hosts) => hosts.includes('h2'),
  )
  expect([...seen, ...(await backendsOf(SESSIONS))].filter((host) => host !== 'h1')).toEqual([])
})
