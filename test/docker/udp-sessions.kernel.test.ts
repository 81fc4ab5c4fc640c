/** UDP sessions that outlive their container, with a real Docker engine. */
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { CLIENT_ADDRESS, serviceAddressesOf } from '../../lab/spec.ts'
import { sh } from '../integration/hosts.ts'
import { untilPasses } from '../patience.ts'
import { composeUp, DockerSite, server } from './harness/site.ts'

const PEER = join(import.meta.dirname, '../integration/relayed-replies.py')
const web = server({ ports: ['9000:9000/udp'] })

it.for([
  ['floating-VIP', {}],
  ['node-IP', { network: 'provider' }],
] as const)("%s mode: a new container sees the client's address", { tags: 'long' }, async ([, options]) => {
  const site = await DockerSite.up({ hostsPerSegment: 1, ...options })
  onTestFinished(() => site.down())
  const { lab } = site
  const [address] = serviceAddressesOf(lab.host('h1'))
  const ask = (port: number) => sh(lab, 'client', `python3 ${PEER} ask ${address} 9000 ${port} udp`)
  await site.each((engine) => composeUp(engine, { web }))
  await site.startDaemons({ services: [{ protocol: 'udp', port: 9000 }] })
  await untilPasses(async () => expect(await ask(20_000)).toContain(CLIENT_ADDRESS))
  await site.each(async (engine) => {
    await engine.sh('docker compose rm -fs web')
    // This container takes the server's address.
    const other = server({ ports: [] })
    await composeUp(engine, { other })
    await ask(20_010)
    // A late reply of docker-proxy leaves this entry. A session that keeps sending never lets it expire.
    await engine.sh(`inside conntrack -I -p udp -s ${address} --sport 9000 -d ${CLIENT_ADDRESS} --dport 20020 -t 3600`)
    await composeUp(engine, { other, web })
  })
  for (const port of [20_000, 20_010, 20_020])
    await untilPasses(async () => expect(await ask(port), `port ${port}`).toContain(CLIENT_ADDRESS))
})
