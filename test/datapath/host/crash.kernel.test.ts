/**
 * Crashes the daemon before each of its side effects. The next daemon must repair the host, serve traffic and undo
 * everything.
 */
import { join } from 'node:path'
import { afterEach, expect, it } from 'vitest'
import type { HostPlan } from '../../../datapath/host/plan.ts'
import type { HostRequest } from './host-program.ts'
import { createTestHost, DEVICE, type HostProgram, type TestHost } from './namespaces.ts'
import { eventually } from '../../patience.ts'

const HERE = import.meta.dirname
/** The test starts over a hundred processes, which can take more than the usual ten minutes beside other labs. */
const HANG_MS = 3_600_000
const hosts: TestHost[] = []
afterEach(() => {
  for (const host of hosts.splice(0)) host.destroy()
})

/** A host with things of ours and of others, in every place that we touch. */
function furnished(): TestHost {
  const host = createTestHost()
  hosts.push(host)
  host.run(`
    ip address add 10.77.0.103/32 dev lo
    sysctl -qw net.ipv4.conf.all.arp_announce=1
    ip link add eth1 type veth peer name far1; ip address add 10.78.0.1/24 dev eth1; ip link set eth1 up
    tc qdisc add dev eth1 clsact
    tc filter add dev eth1 ingress protocol ip pref 48000 u32 match ip dst 10.9.9.9/32 classid 1:1
    nft 'table ip other { chain c { type filter hook output priority 0; counter; }; }'`)
  return host
}

function planFor(host: TestHost): HostPlan {
  const [link] = JSON.parse(host.run('ip -j link show eth1')) as { ifindex: number; address: string }[]
  return {
    device: DEVICE,
    interfaces: [host.eth0, { name: 'eth1', ifindex: link!.ifindex, mac: link!.address, address: '10.78.0.1' }],
    vips: ['10.77.0.101', '10.77.0.102', '10.77.0.103'],
    clamps: [{ address: '10.77.0.102', mss: 1_440 }],
  }
}

/** Starts a process that can be told before which of its acts to kill itself. */
function mortal(host: TestHost): HostProgram {
  return host.program({ env: { NODE_OPTIONS: `--import ${join(HERE, 'crash-at.ts')}` } })
}

function life(plan: HostPlan): HostRequest[] {
  return [
    { do: 'repair' },
    { do: 'tap' },
    { do: 'prepare', plan },
    { do: 'deviceReady' },
    { do: 'steer', plan },
    { do: 'update', plan: { ...plan, vips: ['10.77.0.102', '10.77.0.104'], clamps: [] } },
    { do: 'open', holdResets: true },
    { do: 'undo' },
  ]
}

/**
 * Crashes before every act, by two hosts at a time. The steering opens by itself, whatever comes next. Half of the crashes are
 * followed by a plain `undo`, half by a start; then the same process lives on to the next crash.
 */
it('after a crash at any step, the next daemon undoes everything', { timeout: HANG_MS }, async () => {
  const tried = await Promise.all([everySecondAct(1), everySecondAct(2)])
  expect(Math.min(...tried)).toBeGreaterThan(50)
})

/** Crashes before every second act. @returns the number of the last act that was tried */
async function everySecondAct(first: number): Promise<number> {
  const host = furnished()
  const before = host.state()
  const plan = planFor(host)
  let program = mortal(host)
  for (let crashAt = first; ; crashAt += 2) {
    await program.must({ do: 'crash', at: crashAt })
    if (await survives(program, life(plan))) {
      await program.kill() // its device goes with it
      expect(host.state(), 'after the life that did not crash').toBe(before)
      return crashAt - 2
    }
    const filters = () => host.run('tc filter show dev eth0 ingress; tc filter show dev eth1 ingress')
    await eventually(`open after a crash before act ${crashAt}`, () => !/pref 4810[12] /.test(filters()), Boolean)
    program = mortal(host)
    if (crashAt % 4 < 2) await program.must({ do: 'repair' })
    await program.must({ do: 'undo' })
    expect(host.state(), `after a crash before act ${crashAt}`).toBe(before)
  }
}

/** Whether the process has fulfilled all requests; it may fail only by its death. */
async function survives(program: HostProgram, requests: readonly HostRequest[]): Promise<boolean> {
  try {
    for (const request of requests) await program.must(request)
    return true
  } catch (error) {
    await eventually(
      'end of the process',
      () => program.child.signalCode,
      (signal) => signal === 'SIGKILL',
    ).catch(() => {
      throw error
    })
    return false
  }
}
