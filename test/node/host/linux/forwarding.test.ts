import { expect, it } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { tunRequirement } from '../../../../node/base/config/tun-requirement.ts'

const HOST =
  'name: h1\nnodeAddress: 10.1.0.1\npublished: [10.1.0.101]\npublishedRanges: [10.1.0.101/32]\nservices: [{ protocol: tcp, port: 80 }]\n'

it.each<[string, string | undefined]>([
  ['', undefined],
  ['datapath: { workers: 1 }', undefined],
  ['datapath: { workers: 4 }', 'datapath.workers is 4, which requires the TUN datapath'],
  ['datapath: { bypass: false }', 'datapath.bypass is false, which requires the TUN datapath'],
  ['addressing: nat', 'addressing is nat, which requires the TUN datapath'],
  // What only the tun engine heeds means nothing to the other one.
  ['datapath: { engine: bpf, bypass: false }', undefined],
])('%s: %s', (more, wish) => {
  expect(tunRequirement(parseConfig(HOST + more, 'test'))).toBe(wish)
})
