/**
 * Unpacks the programs of a Kubernetes cluster into a cache directory: Kubernetes and etcd from conda-forge, and the
 * container runtime from Debian. Nothing is installed on the machine, because Debian's packages would start services.
 */
import { existsSync, mkdirSync, readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { isInstalled, runOk, systemPath } from '../../../lab/command.ts'
import { CADDY } from '../../../lab/conda-programs.ts'

const VERSION = '1.34.3'
const CACHE = join(homedir(), '.cache', 'dpr-kubernetes')
const BIN = join(CACHE, 'bin')
const DEBIAN_ROOT = join(CACHE, 'root')
const COMPLETE = join(CACHE, 'done')
const DOWNLOAD = { timeoutMs: 1_800_000 }

const CONDA_PACKAGES = [...['server', 'node', 'client'].map((part) => `kubernetes-${part}=${VERSION}`), 'etcd']
const CONDA_PROGRAMS = 'etcd kubectl kubelet kube-apiserver kube-controller-manager kube-scheduler kube-proxy'
const DEBIAN_PACKAGES = `containerd runc containernetworking-plugins conntrack iptables
  libip4tc2 libip6tc2 libxtables12 libnetfilter-conntrack3 libnfnetlink0`
const DEBIAN_PROGRAMS = 'bin/containerd bin/containerd-shim-runc-v2 bin/ctr sbin/runc'
/** These programs need the unpacked libraries, so each gets a wrapper script. */
const WRAPPED_PROGRAMS = 'conntrack iptables iptables-save iptables-restore ip6tables ip6tables-save ip6tables-restore'

export const CNI_PLUGINS = join(DEBIAN_ROOT, 'usr/lib/cni')
export const PROGRAMS_PATH = `${BIN}:${systemPath()}`

/** The program that is needed to fetch the others, if it is missing. */
export function missingInstaller(): string | undefined {
  return existsSync(COMPLETE) && CADDY.isAvailable
    ? undefined
    : ['micromamba', 'apt-get'].find((program) => !isInstalled(program))
}

export async function fetchPrograms(): Promise<void> {
  if (existsSync(COMPLETE)) return
  rmSync(CACHE, { recursive: true, force: true })
  const [conda, downloads] = [join(CACHE, 'conda'), join(CACHE, 'downloads')]
  for (const directory of [BIN, downloads]) mkdirSync(directory, { recursive: true })
  const channel = ['--override-channels', '-c', 'conda-forge']
  await runOk(['micromamba', 'create', '-qy', '-p', conda, ...channel, ...CONDA_PACKAGES], DOWNLOAD)
  await runOk(['env', '-C', downloads, 'apt-get', 'download', '-qq', ...DEBIAN_PACKAGES.split(/\s+/u)], DOWNLOAD)
  for (const file of readdirSync(downloads)) await runOk(['dpkg', '-x', join(downloads, file), DEBIAN_ROOT], DOWNLOAD)
  rmSync(downloads, { recursive: true })

  for (const name of CONDA_PROGRAMS.split(' ')) symlinkSync(join(conda, 'bin', name), join(BIN, name))
  for (const path of DEBIAN_PROGRAMS.split(' ')) {
    symlinkSync(join(DEBIAN_ROOT, 'usr', path), join(BIN, path.split('/')[1]!))
  }
  for (const name of WRAPPED_PROGRAMS.split(' ')) writeFileSync(join(BIN, name), wrapperOf(name), { mode: 0o755 })
  writeFileSync(COMPLETE, '')
}

function wrapperOf(name: string): string {
  const parent = join(DEBIAN_ROOT, 'usr/lib')
  const libraries = join(
    parent,
    readdirSync(parent).find((entry) => entry.endsWith('-linux-gnu'))!,
  )
  const program = join(DEBIAN_ROOT, 'usr/sbin', name.replace('tables', 'tables-nft'))
  return `#!/bin/sh\nLD_LIBRARY_PATH='${libraries}' XTABLES_LIBDIR='${libraries}/xtables' exec '${program}' "$@"\n`
}
