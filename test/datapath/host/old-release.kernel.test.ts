/** A start beside the eBPF programs of a release before 0.4.0. The test gives its own programs that release's maps. */
import { expect, it } from 'vitest'
import { attachFilter, removeDeliveryFilters } from '../../../datapath/delivery/filters.ts'
import { refuseOldPrograms } from '../../../datapath/host/old-release.ts'
import { programPosition } from '../../../datapath/kernel/loader/classifier.ts'
import { putFilter } from '../../../datapath/kernel/loader/tc-filter.ts'
import { PROGRAMS_NAME } from '../../../datapath/linux/tc.ts'
import { makeProgram } from '../../../lab/harness/bpf-calls.ts'
import { namespaceFile } from '../../../lab/processes.ts'
import { interfaceIndex } from '../../../system/linux/libc.ts'
import { hostState, sh, SUPERVISED, untilConverged } from '../../integration/hosts.ts'
import { answering, bareLab } from '../../lab/labs.ts'
import { enter } from '../../stock-kernels/guest/traffic.ts'

const linkOf = (name: string) => ({ name, ifindex: interfaceIndex(name) })

function attachDatapath(name: string, layout: number): void {
  const place = programPosition(interfaceIndex(name), false, false)
  expect(putFilter(place, makeProgram('dpr.bss', layout), PROGRAMS_NAME).errno).toBe(0)
}

it('is refused and changes nothing, and dpr node stop removes the programs', async () => {
  const lab = await bareLab({ segments: 1, family: '4', datapath: 'bpf' })
  await answering(lab)
  const pristine = await hostState(lab, 'h1')
  await lab.startDaemon('h1', SUPERVISED)
  await untilConverged(lab, ['h1'])
  await lab.terminateDaemon('h1')
  enter(namespaceFile(lab.namespace('h1')))

  // Old programs on an unused interface do not count.
  await sh(lab, 'h1', 'ip link add unused up type veth; ip link set veth0 up; ip address add 192.0.2.1/32 dev unused')
  await sh(lab, 'h1', 'tc qdisc add dev unused clsact')
  attachDatapath('unused', 4)
  attachFilter(linkOf('unused'), 'last', makeProgram('delivery', 1))
  expect(refuseOldPrograms).not.toThrow()
  await sh(lab, 'h1', 'ip link delete unused')

  // Without delivery programs, as in NAT mode, the layout decides.
  removeDeliveryFilters(linkOf('eth0'))
  expect(refuseOldPrograms).not.toThrow()
  for (const name of ['eth0', 'lo']) attachDatapath(name, 4)
  expect(refuseOldPrograms).toThrow('before 0.4.0')

  // The layout numbers of 0.3.0 are the current ones.
  attachDatapath('eth0', 5)
  attachFilter(linkOf('eth0'), 'last', makeProgram('delivery', 2))
  const filters = () => sh(lab, 'h1', 'tc filter show dev eth0 ingress; ip -brief address show dev lo')
  const before = await filters()
  const started = await lab.exec('h1', ['dpr', 'node', 'start', '--config', lab.paths('h1').config])
  expect(started).toMatchObject({ code: 113, stderr: expect.stringMatching(/before 0\.4\.0[^]*dpr node stop/u) })
  expect(await filters()).toBe(before)

  await sh(lab, 'h1', 'dpr node stop')
  expect(await hostState(lab, 'h1')).toEqual(pristine)
  await lab.startDaemon('h1')
  await untilConverged(lab, ['h1'])
})
