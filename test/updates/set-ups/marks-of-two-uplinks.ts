/** Connmark rules make replies leave through the uplink on which the connection arrived. */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'packets are marked for two uplinks',
  prepare: `
    ip link add uplink2 type veth peer name modem2
    ip address add 192.0.2.2/24 dev uplink2
    ip link set modem2 up
    ip link set uplink2 up
    ip route add default via 192.0.2.1 table 102
    ip rule add fwmark 2 table 102
    iptables -t mangle -A PREROUTING -j CONNMARK --restore-mark
    iptables -t mangle -A PREROUTING -i uplink2 -m conntrack --ctstate NEW -j CONNMARK --set-mark 2
    iptables -t mangle -A OUTPUT -j CONNMARK --restore-mark`,
} satisfies SetUp
