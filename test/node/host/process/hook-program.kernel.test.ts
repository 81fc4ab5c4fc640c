import { execFileSync } from 'node:child_process'
import { expect, it } from 'vitest'

const source = (name: string): string => import.meta.resolve(`../../../../${name}.ts`)
/** Prints the OOM score, nice value and scheduling policy of a tool and of 20 hooks, which read them at once. */
const SCRIPT = `
  import { runProgram as runHook } from '${source('node/host/process/hook-program')}'
  import { lowerOomScore } from '${source('node/host/process/oom-score')}'
  import { raisePriority } from '${source('node/host/process/priority')}'
  import { runProgram as runTool } from '${source('system/linux/program-run')}'
  raisePriority()
  const isProtected = lowerOomScore() === undefined
  const args = ['-c', 'read -r score </proc/self/oom_score_adj; set -- $(cat /proc/$$/stat); echo $score \${19} \${41}']
  const limits = { env: {}, timeoutMs: 300000, outputBytesMax: 100 }
  const hooks = new Set()
  const hook = { ...limits, path: '/bin/sh', args, onOutput: (text) => hooks.add(text) }
  await Promise.all(Array.from({ length: 20 }, () => runHook(hook)))
  console.log(JSON.stringify({ isProtected, tool: (await runTool('/bin/sh', args, limits)).stdout, hooks: [...hooks] }))`

it("DPR's tools inherit the daemon's priorities, and hooks do not", () => {
  const command = ['--batch', '0', process.execPath, '--input-type=module', '--eval', SCRIPT]
  const { isProtected, ...values } = JSON.parse(execFileSync('chrt', command, { encoding: 'utf8' })) as {
    isProtected: boolean
  }
  // Without CAP_SYS_RESOURCE, only test/stock-kernels/systemd.test.ts sees a lowered score.
  expect(values).toEqual({ tool: `${isProtected ? -900 : 0} -10 3\n`, hooks: ['0 0 0\n'] })
})
