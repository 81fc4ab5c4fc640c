#!/bin/sh
# A CNI plugin that attaches a pod as Calico's does: a veth pair whose host end has no address, a host route for each
# pod address, and a gateway that exists only through proxy ARP. The addresses come from the host-local plugin.
set -eu
[ "$CNI_COMMAND" != VERSION ] || exec echo '{"cniVersion":"1.0.0","supportedVersions":["1.0.0"]}'
veth=cali$(printf %.11s "$CNI_CONTAINERID")
result=$("$CNI_PATH/host-local") || { echo "$result"; exit 1; }
if [ "$CNI_COMMAND" != ADD ]; then
  ip link delete "$veth" 2>/dev/null || true
  exit
fi

ipv4=$(echo "$result" | sed -n 's|.*"address": "\([0-9.]*\)/.*|\1|p')
ipv6=$(echo "$result" | sed -n 's|.*"address": "\(.*:.*\)/.*|\1|p')
nsenter --net="$CNI_NETNS" sysctl -qw net.ipv6.conf.default.accept_dad=0
ip link add "$veth" address ee:ee:ee:ee:ee:ee type veth peer "$CNI_IFNAME" netns "${CNI_NETNS##*/}"
sysctl -qw "net.ipv4.conf.$veth.route_localnet=1" "net.ipv4.conf.$veth.proxy_arp=1" \
  "net.ipv4.neigh.$veth.proxy_delay=0" "net.ipv6.conf.$veth.proxy_ndp=1"
ip link set "$veth" up
# The IPv6 gateway is the link-local address that results from the host end's MAC address.
nsenter --net="$CNI_NETNS" ip -batch - <<END
link set $CNI_IFNAME up
address add $ipv4/32 dev $CNI_IFNAME
address add $ipv6/128 dev $CNI_IFNAME nodad
route add 169.254.1.1 dev $CNI_IFNAME
route add default via 169.254.1.1
route add default via fe80::ecee:eeff:feee:eeee dev $CNI_IFNAME
END
ip route add "$ipv4" dev "$veth" scope link
ip route add "$ipv6" dev "$veth"
cat <<END
{
  "cniVersion": "1.0.0",
  "interfaces": [{ "name": "$CNI_IFNAME", "sandbox": "$CNI_NETNS" }],
  "ips": [{ "address": "$ipv4/32", "interface": 0 }, { "address": "$ipv6/128", "interface": 0 }]
}
END
