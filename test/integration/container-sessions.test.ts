/** An `active-passive` service whose servers are containers: the node that loses its role must end their sessions. */
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { SteadyClient } from '../../lab/load/clients.ts'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6, serviceAddressesOf, type LabSpecOptions } from '../../lab/spec.ts'
import { bareLab } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { dprJson, serversAnswer, sh, SUPERVISED, untilAnswerFrom, untilConverged } from './hosts.ts'

const HOSTS = ['h1', 'h2']
const SESSIONS = 60
const FROM_CLIENT = `dst ${CLIENT_ADDRESS} or dst [${CLIENT_ADDRESS_IPV6}]`
const SERVER = [
  join(import.meta.dirname, 'container.sh'),
  process.execPath,
  join(import.meta.dirname, '../../lab/server/main.ts'),
]

const TWO = { segments: 1, hostsPerSegment: 2 }

it.each<[title: string, options: LabSpecOptions, targetPort?: number]>([
  ['MAC rewriting', { ...TWO, family: 'both' }],
  ['a target port', { ...TWO, family: 'both' }, 8_080],
  ['node-IP mode', { ...TWO, network: 'provider' }, 8_080],
  ['IPIP', { segments: 2, hostsPerSegment: 1 }],
])(
  'both ends of idle sessions are reset after a drain and a failback, with %s',
  { tags: 'long' },
  async (_, options, targetPort) => {
    const services = [
      { protocol: 'tcp', port: 80, mode: 'active-passive', nodes: HOSTS, targetPort, check: { type: 'http' } },
    ]
    const overrides = Object.fromEntries(HOSTS.map((host) => [host, { services }]))
    const lab = await bareLab({ ...options, overrides, server: `exec sh ${SERVER.join(' ')}` })
    await serversAnswer(lab)
    for (const { name, published6 } of lab.hosts) {
      if (targetPort !== undefined) {
        const rules = `nft list ruleset | sed 's/dport 80 /dport ${targetPort} /'`
        await sh(lab, name, `rules=$(${rules}); nft flush ruleset; echo "$rules" | nft -f -`)
      }
      // The check of a service with a mode connects to the node IP.
      if (published6.length > 0) await sh(lab, name, `ip address add 2001:db8:0:1::${name.at(-1)}/64 dev eth0 nodad`)
      await lab.startDaemon(name, SUPERVISED)
    }
    const addresses = lab.hosts.flatMap(serviceAddressesOf)
    const serverSockets = (host: string) => {
      const pid = lab.toJSON().hosts.find(({ name }) => name === host)!.serverPid
      return sh(
        lab,
        host,
        `nsenter -n -t $(cat /proc/${pid}/task/${pid}/children) ss -tnH state established ${FROM_CLIENT}`,
      )
    }

    for (const [active, command] of [
      ['h1', 'drain'],
      ['h2', 'undrain'],
    ] as const) {
      await untilConverged(lab, HOSTS)
      for (const address of addresses.filter((one) => !one.includes(':'))) await untilAnswerFrom(lab, address, active)
      const client = new SteadyClient(lab, addresses, { counts: { idle: SESSIONS } }, 1)
      onTestFinished(() => client.kill())
      await client.untilOpen()
      expect(await serverSockets(active)).not.toBe('')
      await dprJson(lab, 'h1', 'node', command)
      const ends = () => Array.from(client.ended.values(), ({ host, how }) => `${host} ${how}`)
      const ended = await eventually('ended sessions', ends, ({ length }) => length === SESSIONS)
      expect(new Set(ended)).toEqual(new Set([`${active} rst`]))
      await eventually(
        `the sockets in the container of ${active}`,
        () => serverSockets(active),
        (text) => text === '',
      )
    }
  },
)
