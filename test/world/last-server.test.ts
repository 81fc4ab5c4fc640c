/** A daemon restart while only one server works. */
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

it('keeps redirecting while the daemon restarts on the node whose server is down', () =>
  inCluster({ nodes: 2 }, async (cluster) => {
    cluster.node('h1').kill('server')
    await cluster.pass(5_000)
    cluster.terminate('h1')()
    const answers = []
    for (let i = 0; i < 200; i++) {
      answers.push(cluster.request())
      await cluster.pass(20)
    }
    expect(new Set(await Promise.all(answers))).toEqual(new Set(['h2']))
  }))
