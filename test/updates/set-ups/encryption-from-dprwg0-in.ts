/** The firewall names the WireGuard ingress device, so the device must keep its name under the unit's capabilities. */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'nftables accepts services from eth0, dpr0 and dprwg0-in, and all traffic between nodes is encrypted',
  prepare: `
    sed -i 's/^encryption: none/encryption: all/' /etc/dpr/config.yaml
    nft -f - <<'RULES'
    table inet filter {
      chain input {
        type filter hook input priority filter; policy accept;
        iifname != { "lo", "eth0", "dpr0", "dprwg0-in" } tcp dport { 80, 81 } drop
      }
    }
RULES`,
} satisfies SetUp
