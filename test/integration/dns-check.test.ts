/** dnsmasq with the implied checks. test/world/hung-servers.test.ts checks the delays. */
import { expect, onTestFinished, test } from 'vitest'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { answersDns, ask, dnsmasq, hostOf, WHO } from './dns-server.ts'
import { dprJson, untilConverged, untilStatus } from './hosts.ts'

const HOSTS = ['h1', 'h2']
const VIP = '10.1.0.101'
const portsFrom = (first: number) => Array.from({ length: 8 }, (_, i) => first + i)

test(
  'clients with fixed ports leave a hung or stopped dnsmasq, and new ones avoid a drain',
  { tags: 'long' },
  async () => {
    const name = uniqueName()
    onTestFinished(() => labDown(name))
    const services = ['udp', 'tcp'].map((protocol) => ({ protocol, port: 53 }))
    const sections = { services }
    const overrides = { h1: sections, h2: sections }
    const lab = await labUp({
      name,
      segments: 1,
      hostsPerSegment: 2,
      gossipPreset: 'wan',
      servers: false,
      daemons: false,
      overrides,
    })
    const start = (host: string) => lab.spawn(host, dnsmasq(`--txt-record=${WHO},${host}`).split(' ').slice(0, -1))
    const untilHealth = (host: string, wanted: string) =>
      untilStatus(lab, host, (status) => status.services.every(({ health }) => health === wanted))
    // Queries are lost until the fault is detected.
    const untilSessionsOn = (host: string) =>
      eventually(
        'the nodes that answer',
        () =>
          ask(lab, VIP, WHO, portsFrom(20_000), 2, 1_000).then(
            (all) => all.map(hostOf),
            () => ['none'],
          ),
        (hosts) => hosts.every((one) => one === host),
      )

    const first = start('h1')
    for (const host of HOSTS) await lab.startDaemon(host)
    await untilSessionsOn('h1')
    const second = start('h2')
    await answersDns(lab)
    await untilConverged(lab, HOSTS)
    await untilHealth('h2', 'healthy')
    await untilSessionsOn('h1')

    for (const [host, server, other] of [
      ['h1', first, 'h2'],
      ['h2', second, 'h1'],
    ] as const) {
      server.kill('SIGSTOP')
      await untilSessionsOn(other)
      await untilHealth(host, 'failing')
      server.kill('SIGCONT')
      await untilHealth(host, 'healthy')
    }

    first.kill('SIGKILL')
    await untilSessionsOn('h2')
    start('h1')
    // Each VIP has its own check, and h2 refuses the drain until it knows that all of them pass.
    await eventually(
      'the services of h1, as h2 sees them',
      async () => (await lab.peers('h2')).find(({ self }) => !self)!.services,
      (all) => all.every(({ health, byVip }) => health === 'healthy' && byVip === undefined),
    )

    await dprJson(lab, 'h2', 'node', 'drain')
    await untilConverged(lab, HOSTS)
    expect(new Set((await ask(lab, VIP, WHO, portsFrom(21_000))).map(hostOf))).toEqual(new Set(['h1']))
  },
)
