/** Scenarios with partitions, packet loss and flapping links. All nodes stay up, but some cannot reach each other. */
import { pause } from './cluster.ts'
import { blockDatapath, blockGossip, changeMac, drop, flap, flapInside, lose, MATCH, split } from './inject-network.ts'
import type { Scenario } from './scenario.ts'

const APART_MS = 8_000

const loss = (percent: number): Scenario => ({
  name: `loss-${percent}`,
  title: `${percent} % packet loss between hosts in both directions for 10 s: no connection is lost${percent <= 15 ? ', and no VIP fails over' : ''}`,
  rows: ['announcers', 'bytes'],
  async run(stage) {
    const { cluster } = stage
    stage.mark(`${percent} % loss`)
    const sinceMs = Date.now()
    const undo = await lose(cluster, [...cluster.running], percent)
    stage.afterwards(undo)
    await pause(10_000)
    await undo()
    const own = new Map(cluster.lab.hosts.map((host) => [host.published[0], host.mac]))
    const foreign = cluster.observer.announcements.filter(
      ({ atMs, address, mac }) => atMs > sinceMs && own.get(address) !== mac,
    )
    if (percent <= 15) {
      stage.expect(foreign.length === 0, `${new Set(foreign.map(({ address }) => address)).size} VIPs failed over`)
    }
    await stage.untilRecovered()
  },
})

export const NETWORK_SCENARIOS: readonly Scenario[] = [
  {
    name: 'split-segment',
    title: 'a segment is partitioned for 8 s: h1 is isolated, while h2 and h3 still reach the router',
    rows: ['announcers', 'announcers-healed', 'bytes'],
    async run(stage) {
      const { cluster } = stage
      // Clients reach the router's side only, so connections that h1 serves wait.
      const probe = await stage.probe(cluster.vipOf('h1'))
      const sinceMs = stage.mark('h1 is isolated')
      const heal = await split(cluster, ['h1'])
      stage.afterwards(heal)
      cluster.absent('h1')
      await stage.untilTakenOver('h1', sinceMs)
      await probe.untilSucceeding(sinceMs + 100)
      stage.measure('newConnectionsMs', probe.recovery(sinceMs).successMs)
      await pause(Math.max(0, sinceMs + APART_MS - Date.now()))
      await heal()
      cluster.present('h1')
      await stage.untilRecovered()
    },
  },
  {
    name: 'one-way-from',
    // The cut is shorter than any proof of death: nobody may be reset.
    title: 'one-way loss: packets from h2 are dropped for 3.5 s',
    rows: ['announcers', 'announcers-healed', 'bytes'],
    async run(stage) {
      stage.mark('packets from h2 are dropped')
      const unmute = stage.cluster.mute('h2')
      const undo = await drop(stage.cluster, [{ host: 'h2', direction: 'from', match: MATCH.everything, forMs: 3_500 }])
      stage.afterwards(undo)
      await pause(3_500)
      await undo()
      unmute()
      await stage.untilRecovered()
    },
  },
  loss(15),
  loss(30),
  {
    name: 'flap-port',
    title: "the VIP owner's switch port flaps ten times in 5 s",
    rows: ['announcers', 'announcers-healed', 'bytes'],
    async run(stage) {
      stage.mark('the port of h2 flaps')
      await flap(stage.cluster, 'h2', 10, 500)
      await stage.untilRecovered()
    },
  },
  {
    name: 'flap-host',
    title: "a host's interface flaps five times in 5 s",
    rows: ['announcers', 'announcers-healed', 'bytes'],
    async run(stage) {
      stage.mark('eth0 of h3 flaps')
      await flapInside(stage.cluster, 'h3', 5, 1_000)
      await stage.untilRecovered()
    },
  },
  {
    name: 'datapath-one-way',
    title: 'redirected packets to h3 are dropped while gossip and ARP work: h3 gets no new flows, no loss',
    ci: true,
    rows: ['announcers', 'bytes'],
    async run(stage) {
      const { cluster, client } = stage
      const probe = await stage.probe(cluster.vipOf('h1'), 20, 1_500)
      const sinceMs = stage.mark('redirected packets to h3 are dropped')
      const undo = await blockDatapath(cluster, 'h3')
      stage.afterwards(undo)
      await stage.untilIneligible('h3')
      stage.measure('avoidedMs', Date.now() - sinceMs)
      await probe.untilSucceeding(Date.now())
      await undo()
      await client.untilMoving()
      await stage.untilRecovered()
    },
  },
  {
    name: 'gossip-blocked',
    title: 'only the gossip port of h2 is blocked: its VIP does not fail over, and no client is reset',
    rows: ['announcers', 'bytes'],
    async run(stage) {
      const { cluster } = stage
      const sinceMs = stage.mark('gossip of h2 is blocked')
      const undo = await blockGossip(cluster, 'h2')
      stage.afterwards(undo)
      await stage.untilSeen('h2', ['dead'])
      await pause(8_000)
      const own = cluster.lab.host('h2').mac
      const address = cluster.vipOf('h2')
      const taken = cluster.observer.announcements.some(
        (one) => one.atMs > sinceMs && one.address === address && one.mac !== own,
      )
      stage.expect(!taken, `${address} failed over although its owner answered ARP`)
      await undo()
      cluster.healed()
      await stage.untilRecovered()
    },
  },
  {
    name: 'mac-changed',
    title: 'the MAC of a node changes while it owns a VIP and serves connections',
    ci: true,
    rows: ['bytes'],
    async run(stage) {
      const { cluster } = stage
      const { mac } = cluster.lab.host('h2')
      stage.mark('the MAC of h2 changes')
      stage.afterwards(() => changeMac(cluster, 'h2', mac))
      await changeMac(cluster, 'h2', '02:64:70:72:01:fe')
      cluster.healed()
      await pause(1_000)
      await stage.client.untilMoving()
      await changeMac(cluster, 'h2', mac)
      cluster.healed()
      await stage.untilRecovered()
    },
  },
]
