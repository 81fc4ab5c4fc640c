/**
 * With the TUN datapath, new connections arrive on dpr0. Earlier releases usually ran that datapath, and their manual
 * named that device.
 */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'iptables accepts services only from dpr0',
  // Version 5e6e38d gets no new connections on this host: with its engine they arrive from eth0.
  versions: ['501e46e', 'today'],
  isClosedMeanwhile: true,
  prepare: `
    iptables -A INPUT -i lo -j ACCEPT
    iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
    iptables -A INPUT -p icmp -j ACCEPT
    iptables -A INPUT -s 10.1.0.0/24 -p tcp --dport 7600 -j ACCEPT
    iptables -A INPUT -i dpr0 -p tcp -m multiport --dports 80,81 -j ACCEPT
    iptables -P INPUT DROP`,
} satisfies SetUp
