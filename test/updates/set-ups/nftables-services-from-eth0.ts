/** With the eBPF datapath, most new connections reach the firewall on the NIC that received them. */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'nftables accepts services only from eth0',
  prepare: `nft -f - <<'RULES'
    table inet filter {
      chain input {
        type filter hook input priority filter; policy drop;
        iifname "lo" accept
        ct state established,related accept
        ip protocol icmp accept
        ip saddr 10.1.0.0/24 tcp dport 7600 accept
        iifname "eth0" tcp dport { 80, 81 } accept
      }
    }
RULES`,
} satisfies SetUp
