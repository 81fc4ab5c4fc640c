/** Floating-VIP mode needs no tc egress hook, so a host with the older ingress qdisc keeps serving. */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'eth0 has an ingress qdisc',
  prepare: 'tc qdisc add dev eth0 handle ffff: ingress',
} satisfies SetUp
