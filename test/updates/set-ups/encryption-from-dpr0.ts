/** WireGuard traffic reaches the firewall on dpr0 with the TUN datapath, and on dprwg0-in with the eBPF datapath. */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'nftables accepts services only from dpr0, and all traffic between nodes is encrypted',
  // Version 5e6e38d gets no new connections on this host: with its engine they come from dprwg0-in.
  versions: ['501e46e', 'today'],
  isClosedMeanwhile: true,
  prepare: `
    sed -i 's/^encryption: none/encryption: all/' /etc/dpr/config.yaml
    nft -f - <<'RULES'
    table inet filter {
      chain input {
        type filter hook input priority filter; policy drop;
        iifname "lo" accept
        ct state established,related accept
        ip protocol icmp accept
        ip saddr 10.1.0.0/24 tcp dport 7600 accept
        ip saddr 10.1.0.0/24 udp dport 51820 accept
        iifname "dpr0" tcp dport { 80, 81 } accept
      }
    }
RULES`,
} satisfies SetUp
