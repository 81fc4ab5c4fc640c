#!/bin/sh
# Runs a server in a container behind a published port. Start this script in a lab host's network namespace:
#
#   container.sh COMMAND…      DNATs tcp/80 to 172.17.0.2:80 or [fd00:17::2]:80, with the same rules as container
#                              runtimes; IPv6 only if the host has it
#
# The container ends with this script. NAT=prerouting omits the rule for locally generated connections, as many
# hand-written rule sets do.
set -eu
if_ipv6() { [ "$(cat /proc/sys/net/ipv6/conf/default/disable_ipv6)" != 0 ] || "$@"; }
unshare -n sh -c '
  until ip link show eth0 >/dev/null 2>&1; do sleep 0.05; done
  ip link set lo up; ip address add 172.17.0.2/16 dev eth0; ip link set eth0 up; ip route add default via 172.17.0.1
  ip address add fd00:17::2/64 dev eth0 nodad; ip route add default via fd00:17::1
  exec "$@"' container "$@" &
container=$!
trap 'kill "$container" 2>/dev/null; nft delete table ip containers; if_ipv6 nft delete table ip6 containers; ip link delete docker0 2>/dev/null; exit 0' TERM INT
# unshare is in the new namespace before it becomes the shell.
while [ "$(readlink "/proc/$container/ns/net")" = "$(readlink /proc/self/ns/net)" ]; do sleep 0.02; done
ip link add docker0 type bridge
ip address add 172.17.0.1/16 dev docker0
if_ipv6 ip address add fd00:17::1/64 dev docker0 nodad
ip link set docker0 up
ip link add ct0 master docker0 type veth peer name eth0 netns "$container"
ip link set ct0 up
sysctl -qw net.ipv4.ip_forward=1
if_ipv6 sysctl -qw net.ipv6.conf.all.forwarding=1
publish() { # FAMILY SERVER LOOPBACK NETWORK
  nft -f - <<N
table $1 containers {
  chain prerouting { type nat hook prerouting priority dstnat; fib daddr type local tcp dport 80 dnat to $2; }
  chain output { type nat hook output priority -100; ${NAT:+#} $1 daddr != $3 fib daddr type local tcp dport 80 dnat to $2
  }
  chain postrouting { type nat hook postrouting priority srcnat; $1 saddr $4 oifname != docker0 masquerade; }
}
N
}
publish ip 172.17.0.2:80 127.0.0.0/8 172.17.0.0/16
if_ipv6 publish ip6 '[fd00:17::2]:80' ::1 fd00:17::/64
wait "$container"
