/**
 * With the TUN datapath, new connections arrive on dpr0. Earlier releases usually ran that datapath, and their manual
 * named that device.
 */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'nftables accepts services only from dpr0',
  // Version 5e6e38d gets no new connections on this host: with its engine they arrive from eth0.
  versions: ['501e46e', 'today'],
  isClosedMeanwhile: true,
  prepare: `nft -f - <<'RULES'
    table inet filter {
      chain input {
        type filter hook input priority filter; policy drop;
        iifname "lo" accept
        ct state established,related accept
        ip protocol icmp accept
        ip saddr 10.1.0.0/24 tcp dport 7600 accept
        iifname "dpr0" tcp dport { 80, 81 } accept
      }
    }
RULES`,
} satisfies SetUp
