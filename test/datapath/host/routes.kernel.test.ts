/** Anycast routes: present while the daemon runs, kept for a lease time after it exits, and removed by a stop. */
import { once } from 'node:events'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { HostPlan } from '../../../datapath/host/plan.ts'
import { hasIpv6 } from '../../../lab/spec.ts'
import { eventually, untilPasses } from '../../patience.ts'
import { firstInCi } from '../../long.ts'
import { createTestHost, DEVICE, setUpSteering, type HostProgram, type TestHost } from './namespaces.ts'

const A = '203.0.113.10'
const B = '203.0.113.11'
const A6 = '2001:db8::10'

const ANYCAST = [A, B, ...(hasIpv6() ? [A6] : [])]

let host: TestHost
let program: HostProgram
const plan = (...addresses: string[]): HostPlan => ({
  device: DEVICE,
  interfaces: [host.eth0],
  vips: ANYCAST,
  anycast: ANYCAST,
  clamps: [],
  routes: { addresses, leaseSeconds: 2 },
})

/** Addresses of both families on an interface, except those that every host has there. */
function addressesOn(device: string): string[] {
  const text = host.run(`ip -o address show dev ${device}`)
  const addresses = [...text.matchAll(/ inet6? ([^/ ]+)/gu)].map(([, address]) => address!)
  return addresses.filter((address) => !['127.0.0.1', '::1', '169.254.77.79'].includes(address))
}

/**
 * Addresses of both families that have a route of ours. `lo` must have the same ones, for routing daemons that follow addresses.
 */
function routes(): string[] {
  const text = host.run('ip route show proto 205; ip -6 route show proto 205 2>/dev/null || true')
  const found = text
    .split('\n')
    .filter(Boolean)
    .map((line) => /[\d.:a-f]{7,}/u.exec(line.replace('blackhole', ''))![0])
  expect(addressesOn('lo').toSorted()).toEqual(found.toSorted())
  return found
}

const steer = (to: HostPlan) => setUpSteering(host.program(), to, ['preflight', 'repair'])

beforeEach(() => {
  host = createTestHost({ ipv6: hasIpv6() })
})
afterEach(() => host.destroy())

describe('anycast routes', () => {
  it('follow the plan and are removed by a stop', async () => {
    const before = host.run('ip address show lo; ip route; ip -br link')
    program = await steer(plan(A))
    expect(routes()).toEqual([A])
    await program.must({ do: 'update', plan: plan(A, B) })
    expect(routes()).toEqual([A, B])
    await program.must({ do: 'update', plan: plan(B) })
    expect(routes()).toEqual([B])
    expect(addressesOn('dpranycast0').toSorted()).toEqual(ANYCAST.toSorted())
    await program.must({ do: 'undo' })
    await program.kill()
    expect(host.run('ip address show lo; ip route; ip -br link')).toBe(before)
  })

  it.runIf(hasIpv6())(
    'are removed by a stop while a probed IPv6 connection is open (needs a kernel with IPv6)',
    async () => {
      const CLIENT = '2001:db8:1::2'
      host.run('ip address add 2001:db8:1::1/64 dev eth0 nodad')
      host.runInClient(`ip address add ${CLIENT}/64 dev eth0 nodad && ip route add ${A6} via 2001:db8:1::1`)
      program = host.program()
      await program.must({ do: 'prepare', plan: plan() })
      const script = `
      import { once } from 'node:events'
      import { createServer } from 'node:net'
      import { ClientProber } from '${import.meta.resolve('../../../datapath/paths/client-prober.ts')}'
      import { parseIpv6 } from '${import.meta.resolve('../../../system/ip/ip-text.ts')}'
      const server = createServer().listen(80, '::')
      console.log('listening')
      const [{ remotePort }] = await once(server, 'connection')
      const ipv6 = { client: parseIpv6('${CLIENT}'), vip: parseIpv6('${A6}') }
      new ClientProber().ask({ client: 0, vip: 0, ports: remotePort * 0x10000 + 80, ipv6 })
      console.log('probed')`
      const output = host.start([process.execPath, '--input-type=module', '-e', script]).stdout!
      await once(output, 'data')
      host.start([process.execPath, '-e', `net.connect(80, '${A6}')`], 'client')
      await once(output, 'data')
      expect(host.run('nstat -asz TcpExtTCPSYNChallenge')).toMatch(/Challenge +1 /u)
      await program.must({ do: 'undo' })
      expect(host.run('ip -br link')).not.toContain('dpranycast0')
    },
  )

  firstInCi().each(['kill -9', 'a restart'])(
    'stay for a lease after %s, and the next daemon keeps them',
    async (how) => {
      const permanent = plan(A, B)
      // The lease is longer than a start takes on a busy machine.
      program = await steer({ ...permanent, routes: { addresses: [A, B], leaseSeconds: 60 } })
      const end = async (): Promise<void> => {
        if (how === 'a restart') await program.must({ do: 'open', holdResets: true })
        await program.kill()
      }
      await end()
      expect(routes()).toEqual([A, B])
      // The next daemon does not announce anything yet.
      const { routes: _routes, ...starting } = plan()
      program = await steer(starting)
      expect(routes()).toEqual([A, B])
      expect(host.run('ip address show dev lo')).toContain('dynamic')
      await program.must({ do: 'update', plan: permanent })
      expect(host.run('ip address show dev lo')).not.toContain('dynamic')
      expect(routes()).toEqual([A, B])
      await end()
      await eventually(
        'the kernel has removed them',
        async () => routes(),
        (left) => left.length === 0,
      )
      program = await steer(starting)
      await program.must({ do: 'update', plan: plan() })
    },
  )

  /** Adds devices like those of ours that outlive the daemon, with their addresses. */
  const otherDevices = () =>
    host.run(`for each in dprwg0-in=169.254.77.78/32 dprcheck0=169.254.77.81/28; do
      ip tuntap add dev "\${each%=*}" mode tap
      ip address add "\${each#*=}" dev "\${each%=*}" scope link && ip link set "\${each%=*}" up
    done`)
  const areGone = () =>
    eventually(
      'the kernel has removed them',
      async () => routes().length,
      (left) => left === 0,
    )

  it('are withdrawn before their lease ends if a stall stops the datapath', { tags: 'long' }, async () => {
    const announced = { addresses: [A], replaceable: [A], leaseSeconds: 600, stallSeconds: 0 }
    program = await steer({ ...plan(), routes: announced })
    expect(routes()).toEqual([A])
    program.child.kill('SIGSTOP')
    await areGone().finally(() => program.child.kill('SIGCONT'))
  })

  it('are withdrawn during a stall if a peer can serve them, and only a running daemon restores them', async () => {
    const replaceable = ANYCAST.filter((address) => address !== B)
    const become = (wanted: readonly string[]) => untilPasses(() => expect(routes()).toEqual(wanted))
    const processes = () => host.run(`ip netns pids ${host.namespace} | xargs ps -o args= -p`)
    program = await steer({ ...plan(), routes: { addresses: ANYCAST, replaceable, leaseSeconds: 2 } })
    program.child.kill('SIGSTOP')
    await become([B])
    program.child.kill('SIGCONT')
    await become(ANYCAST)
    program.child.kill('SIGSTOP')
    await become([B])
    await program.kill()
    await untilPasses(() => expect(processes()).not.toMatch(/dpr-(guard|watchdog)/u))
    expect(addressesOn('lo')).not.toContain(A)
    await areGone()

    program = await steer({ ...plan(), routes: { addresses: [A], replaceable: [A], leaseSeconds: 600 } })
    await program.must({
      do: 'update',
      plan: { ...plan(), routes: { addresses: [A, B], replaceable: [A, B], leaseSeconds: 600 } },
    })
    await program.kill()
    await untilPasses(() => expect(processes()).not.toMatch(/dpr-(guard|watchdog)|head -c/u))
    expect(routes()).toEqual([A, B])
    expect(host.run('ip address show dev lo')).toContain('dynamic')
  })

  it('expire after a crash even if other DPR devices exist', async () => {
    otherDevices()
    program = await steer(plan(A, B))
    await program.kill()
    await areGone()
  })

  it.runIf(hasIpv6())('have their own lifetime for IPv6 (needs a kernel with IPv6)', async () => {
    program = await steer(plan(A6))
    expect(routes()).toEqual([A6])
    await program.kill()
    await eventually(
      'it has one',
      async () => host.run('ip -6 route show proto 205'),
      (text) => /expires [12]sec/u.test(text),
    )
  })
})
