/**
 * Removes the labs of a test process that was killed (Ctrl-C, CI timeout). Labs outlive the process that creates them
 * and would otherwise leak. Importing this file spawns a shell that also outlives the process. The shell's stdin closes
 * when the process exits for any reason, and the shell then removes any labs that the process still owns.
 */
import { spawn } from 'node:child_process'
import { join } from 'node:path'
import { processRef } from '../../lab/processes.ts'
import { labDirectory } from '../../lab/files.ts'

const dpr = join(import.meta.dirname, '..', '..', 'cli', 'dpr')
const owner = `"owner":${JSON.stringify(processRef(process.pid))}`
const script = `
cat
grep -lsF '${owner}' ${labDirectory('*')}/state.json | while read -r file; do
  '${dpr}' lab down --name "$(basename "$(dirname "$file")")" </dev/null
done
`
const reaper = spawn('sh', ['-c', script], { detached: true, stdio: ['pipe', 'ignore', 'ignore'] })
reaper.unref()
if ('unref' in reaper.stdin) (reaper.stdin.unref as () => void)()
