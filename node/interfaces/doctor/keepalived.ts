/** Detects a running keepalived, whose VIPs must stay in place during a migration (docs/migrating.md). */
import { readdir, readFile, readlink } from 'node:fs/promises'

/** Whether keepalived runs in this network namespace. Only root can see a process's namespace, so others assume it. */
export async function isKeepalivedRunning(): Promise<boolean> {
  const namespaceOf = (pid: string) => readlink(`/proc/${pid}/ns/net`).catch(() => undefined)
  const own = await namespaceOf('self')
  const pids = (await readdir('/proc').catch(() => [])).filter((name) => /^\d+$/u.test(name))
  for (const pid of pids) {
    const name = await readFile(`/proc/${pid}/comm`, 'utf8').catch(() => '')
    if (name === 'keepalived\n' && ((await namespaceOf(pid)) ?? own) === own) return true
  }
  return false
}
