/** Runs real keepalived on a lab's hosts. */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { DebianPrograms } from '../../lab/debian-programs.ts'
import type { Lab } from '../../lab/lab.ts'

export const KEEPALIVED = new DebianPrograms('keepalived-trixie', 'keepalived')

/** On a busy machine the master can miss three advertisements. A backup would then take the VIP and reset its clients. */
const SETTINGS = { master: 'priority 150', backup: 'priority 100\ndown_timer_adverts 100' }

export function startKeepalived(lab: Lab, host: string, vip: string, role: 'master' | 'backup'): ChildProcess {
  const directory = lab.paths(host).work
  const base = join(directory, host)
  const instance = `interface eth0\nvirtual_router_id 51\n${SETTINGS[role]}\nvirtual_ipaddress {\n${vip}/24\n}`
  writeFileSync(`${base}.conf`, `vrrp_instance VI_1 {\n${instance}\n}\n`, { mode: 0o644 })
  // keepalived locks the PID files of all its parts, and exits if another host's instance holds one.
  const pidFiles = ['-p', '-r', '-c', '-b'].flatMap((flag) => [flag, `${base}${flag}.pid`])
  const options = ['--dont-fork', '--vrrp', '-f', `${base}.conf`, ...pidFiles]
  const [loader, ...args] = KEEPALIVED.command('usr/sbin/keepalived', options)
  // The process gets the name of the file that is executed.
  const named = join(directory, 'keepalived')
  if (!existsSync(named)) symlinkSync(loader!, named)
  // keepalived reads its build options from /etc/keepalived.
  const withEtc = ['unshare', '-m', 'sh', '-c', 'mount --bind "$0/etc" /etc && exec "$@"', KEEPALIVED.root]
  return lab.spawn(host, [...withEtc, named, ...args], ['ignore', 'ignore', 'inherit'])
}

export async function stop(program: ChildProcess): Promise<void> {
  if (!program.kill('SIGTERM')) throw new Error(`${program.spawnargs.join(' ')} has already exited`)
  await once(program, 'exit')
}
