/** Runs randomized tests in child processes, which use both cores and have heaps of their own. */
import { execFile } from 'node:child_process'

/** Runs Node.js with these arguments, and returns the JSON that the script prints, whatever its exit code. */
export function jsonReport<Report>(
  args: readonly string[],
  timeoutMs: number,
  variables: Record<string, string> = {},
): Promise<Report> {
  const options = { env: { ...process.env, ...variables }, timeout: timeoutMs }
  return new Promise((resolve, reject) => {
    execFile(process.execPath, ['--disable-warning=ExperimentalWarning', ...args], options, (error, stdout, stderr) => {
      try {
        resolve(JSON.parse(stdout) as Report)
      } catch {
        reject(new Error(`no report from ${args.join(' ')} ${JSON.stringify(variables)}: ${stderr || error?.message}`))
      }
    })
  })
}
