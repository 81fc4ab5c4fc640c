/** Decrypted packets need a delivery fallback on this host. */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'nftables accepts services only from dpr0, and all traffic between nodes is encrypted',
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
