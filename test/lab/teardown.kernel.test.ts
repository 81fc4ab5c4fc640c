/** Tests the teardown of damaged labs. All lab resources must be removed, and unrelated processes must survive. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { runOk } from '../../lab/command.ts'
import { isAlive, namespaceNames, networkOf, processRef } from '../../lab/processes.ts'
import { removeState } from '../../lab/files.ts'
import { LabNetworks, labProcesses, leftovers } from '../../lab/teardown.ts'
import { labDown } from '../../lab/up.ts'
import { startNode } from '../integration/hosts.ts'
import { untilPasses } from '../patience.ts'
import { bareLab, uniqueName } from './labs.ts'

test.each(['with its files', 'without any file'])('removes namespaces whose names were deleted, %s', async (files) => {
  const lab = await bareLab({ segments: 1, hostsPerSegment: 2 })
  const daemon = startNode(lab, 'h2')
  const outsider = spawn('unshare', ['--net', 'sleep', '60'], { env: { ...process.env, DPR_DIR: '/run/dpr-lab' } })
  onTestFinished(() => void outsider.kill('SIGKILL'))
  await once(outsider, 'spawn')
  await untilPasses(() => expect(networkOf(outsider.pid!)).not.toBe(networkOf(process.pid)))
  // The daemon must have read its configuration: without that it would end by itself.
  await untilPasses(async () => expect((await lab.status('h2')).pid).toBe(daemon.pid))
  const pids = [daemon.pid, ...lab.toJSON().hosts.map(({ serverPid }) => serverPid!)]
  const names = namespaceNames().filter((name) => name.startsWith(`dpr-${lab.name}-`))
  for (const name of names) await runOk(['ip', 'netns', 'del', name])
  if (files === 'without any file') removeState(lab.name)

  const processes = labProcesses(lab.name)
  expect(processes.map(({ pid }) => pid)).toEqual(expect.arrayContaining(pids))
  await lab.down()
  expect(leftovers(lab.name, processes)).toEqual([])
  expect(isAlive(processRef(outsider.pid!)!)).toBe(true)
})

test('kills processes that start in the lab during teardown', async () => {
  const lab = await bareLab({ segments: 1, hostsPerSegment: 1 })
  const networks = new LabNetworks(lab.name, [])
  onTestFinished(() => networks[Symbol.dispose]())
  const enter = `ip netns exec ${lab.namespace('h1')}`
  const visitors = spawn('sh', ['-c', `while ${enter} true; do ${enter} sleep 60 & done 2>/dev/null`])
  const gone = once(visitors, 'exit')
  await untilPasses(() => expect(networks.processes().length).toBeGreaterThan(3))
  await lab.down()
  await gone
  expect(networks.processes()).toEqual([])
})

test('removes the lab of a killed test process', async () => {
  const name = uniqueName()
  onTestFinished(() => labDown(name))
  const tests = spawn(process.execPath, [join(import.meta.dirname, 'killed-main.ts'), name], {
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  await once(tests.stdout, 'data')
  const processes = labProcesses(name)
  expect(processes.length).toBeGreaterThan(0)
  tests.kill('SIGKILL')
  await untilPasses(() => expect(leftovers(name, processes)).toEqual([]), { everyMs: 50 })
})
