/** A daemon starts in node-IP mode on a host that already serves UDP sessions. */
import { expect, it, onTestFinished } from 'vitest'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { answersDns, ask, DNS_SERVER, hostOf, WHO } from './dns-server.ts'
import { logLines, sh, untilAnswerFrom } from './hosts.ts'

const NODE_IP = '10.1.0.1'
const SESSIONS = [20_000, 20_001, 20_002, 20_003]
const PAUSE_MS_MAX = 10_000
const services = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'udp', port: 53 },
]

it.for(['bpf', 'tun'] as const)('%s datapath: only later flows are balanced', async (datapath, { skip }) => {
  const name = `unt${datapath}${process.pid}`
  onTestFinished(() => labDown(name))
  const shape = { network: 'provider', segments: 1, hostsPerSegment: 2 } as const
  const overrides = { h1: { services }, h2: { services } }
  const lab = await labUp({ name, ...shape, datapath, policy: 'ring', server: DNS_SERVER, overrides })
  const backendsOf = async (ports: number[]) => (await ask(lab, NODE_IP, WHO, ports)).map(hostOf)
  await answersDns(lab)
  await sh(lab, 'h1', 'dpr node stop --timeout 0s')
  expect(await backendsOf(SESSIONS)).toEqual(['h1', 'h1', 'h1', 'h1'])

  await lab.restartDaemon('h1')
  // The sessions pause until h1 can redirect to h2.
  await untilAnswerFrom(lab, NODE_IP, 'h2')
  const resumed = await backendsOf(SESSIONS)
  const steered = logLines(lab, 'h1').findLast(({ msg }) => msg === 'steering filters installed')!
  skip(Date.now() - Date.parse(steered.time) > PAUSE_MS_MAX, 'the machine made the sessions pause too long')

  let port = 21_000
  await eventually(
    'backends of new flows',
    () => backendsOf([port++, port++]),
    (hosts) => hosts.includes('h2'),
  )
  expect(new Set([...resumed, ...(await backendsOf(SESSIONS))])).toEqual(new Set(['h1']))
})
