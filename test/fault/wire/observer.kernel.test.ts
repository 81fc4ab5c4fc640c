import { expect, it, onTestFinished } from 'vitest'
import { labDown, labUp } from '../../../lab/up.ts'
import { uniqueName } from '../../lab/labs.ts'
import { eventually } from '../../patience.ts'
import { Observer } from './observer.ts'

it('records RSTs to clients, but not those between node IPs', async () => {
  const name = uniqueName()
  onTestFinished(() => labDown(name))
  const lab = await labUp({ name, network: 'provider', segments: 1, hostsPerSegment: 2, daemons: false })
  const nodeIps = lab.hosts.map(({ address }) => address)
  const observer = await Observer.start(lab, [], nodeIps)
  const closedPort = `http://${lab.host('h1').address}:1/`
  await lab.exec('h2', ['curl', '--local-port', '7600', closedPort])
  await lab.exec('client', ['curl', '--local-port', '7601', closedPort])
  const ports = () => observer.resets.map(({ toPort }) => toPort)
  await eventually('the RST to the client', ports, (seen) => seen.includes(7_601))
  await observer.end()
  expect(ports()).not.toContain(7_600)
})
