/**
 * A packet from a local TCP socket has only the pseudo-header's checksum until the NIC completes it. Test frames cannot
 * be in that state, so this test translates a real segment and lets another namespace verify it.
 */
import { execFileSync } from 'node:child_process'
import { connect } from 'node:net'
import { expect, it, onTestFinished } from 'vitest'
import { Delivery } from '../../../datapath/delivery/delivery.ts'
import { put16 } from '../../../system/ip/bytes.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { tcpPacket } from '../../../lab/harness/packets.ts'
import { eventually } from '../../patience.ts'

const [CLIENT, OWN, ALIAS] = ['10.9.0.9', '10.1.0.2', '250.1.0.1']
const NAMESPACE = `dprsum-${process.pid}`

const sh = (script: string): string => execFileSync('sh', ['-ec', script], { encoding: 'utf8' })
const onClient = (script: string): string => sh(`ip netns exec ${NAMESPACE} sh -ec '${script}'`)
const clientCounter = (name: string): number => Number(/\s(\d+)\s/u.exec(onClient(`nstat -asz ${name} | tail -1`))![1])

it('a translated reply has a valid checksum after checksum offload', async () => {
  enterOwnNetworkNamespace()
  sh(`ip netns add ${NAMESPACE}`)
  onTestFinished(() => void sh(`ip netns delete ${NAMESPACE}`))
  // Without transmit offload, the kernel completes the checksum after the egress hook, and the receiver verifies it.
  sh(`ip link add eth0 type veth peer name eth0 netns ${NAMESPACE}
    ip address add ${OWN}/8 dev eth0; ip link set eth0 up; ethtool -K eth0 tx off; tc qdisc add dev eth0 clsact`)
  onClient(`ip address add ${CLIENT}/8 dev eth0; ip link set eth0 up; ip route add default dev eth0
    nft "table ip only { chain input { type filter hook input priority 0; ip saddr != ${ALIAS} drop; }; }"`)
  const [{ ifindex, address: mac }] = JSON.parse(sh('ip -j link show eth0'))
  const delivery = new Delivery([ifindex, 1], 0)
  onTestFinished(() => delivery.close())
  delivery.slots.assign([{ protocol: 'tcp', port: 80 }])
  delivery.setOwnAddresses([OWN])
  const loopback = { name: 'lo', ifindex: 1, mac: '00:00:00:00:00:00', address: OWN }
  sh('tc qdisc add dev lo clsact')
  delivery.attach({
    device: 'dpr0',
    interfaces: [{ name: 'eth0', ifindex, mac, address: OWN }, loopback],
    vips: [ALIAS],
    clamps: [],
  })
  delivery.beginTranslating()

  const frame = Uint8Array.from([...new Uint8Array(14), ...tcpPacket({ destination: ALIAS })])
  put16(frame, 12, 0x0800)
  runBpfProgram(delivery.program('dpr_from_tun'), frame)
  const socket = connect({ host: CLIENT, port: 40_000, localAddress: OWN, localPort: 80 }).on('error', () => undefined)
  onTestFinished(() => void socket.destroy())

  const verdicts = () => ({ valid: clientCounter('TcpOutRsts'), invalid: clientCounter('TcpInCsumErrors') })
  const { invalid } = await eventually(
    'segments from the alias address',
    verdicts,
    (seen) => seen.valid + seen.invalid > 0,
  )
  expect(invalid).toBe(0)
})
