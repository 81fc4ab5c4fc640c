/** A daemon restart on the only node whose server works. */
import { expect, it } from 'vitest'
import { inCluster } from './cluster.ts'

it('redirects to a restarting peer while the local server is down', () =>
  inCluster({ nodes: 2 }, async (cluster) => {
    cluster.node('h1').kill('server')
    await cluster.pass(5_000)
    const start = cluster.terminate('h2')
    const answers = []
    for (let i = 0; i < 40; i++) {
      if (i === 10) start()
      await cluster.pass(100)
      answers.push(await cluster.request())
    }
    expect(new Set(answers)).toEqual(new Set(['h2']))
  }))
