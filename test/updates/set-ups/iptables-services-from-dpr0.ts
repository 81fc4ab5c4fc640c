/** This host needs a delivery fallback. */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'iptables accepts services only from dpr0',
  isClosedMeanwhile: true,
  prepare: `
    iptables -A INPUT -i lo -j ACCEPT
    iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
    iptables -A INPUT -p icmp -j ACCEPT
    iptables -A INPUT -s 10.1.0.0/24 -p tcp --dport 7600 -j ACCEPT
    iptables -A INPUT -i dpr0 -p tcp -m multiport --dports 80,81 -j ACCEPT
    iptables -P INPUT DROP`,
} satisfies SetUp
