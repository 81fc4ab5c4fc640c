/**
 * An upgrade script that follows an earlier manual, which required compiling the eBPF programs. The programs now ship
 * precompiled.
 */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'a script compiles the eBPF programs in a checkout before it restarts the daemon',
  // Version 5e6e38d had no such step, and the script ended there.
  versions: ['501e46e', 'today'],
  supervisor: 'systemd',
  update: `
    cd /opt/dpr
    sh datapath/bpf/compile.sh
    systemctl restart dpr`,
} satisfies SetUp
