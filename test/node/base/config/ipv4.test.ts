import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import {
  coveringBlocks,
  formatIpBlock,
  ipBlockOf,
  isIn,
  isUnicast,
  parseIpv4Address,
  parseIpv4Block,
  type IpBlock,
} from '../../../../node/base/config/ip.ts'

const address = fc.integer({ min: 0, max: 0xffffffff })
const SEEDED = { seed: 4, numRuns: 500 }

describe('addresses', () => {
  test.each<[text: string, number: number | undefined]>([
    ['0.0.0.0', 0],
    ['255.255.255.255', 0xffffffff],
    ['10.1.0.1', 0x0a010001],
    ['10.1.0', undefined],
    ['10.1.0.1.1', undefined],
    ['10.1.0.256', undefined],
    ['10.1.0.01', undefined],
    ['10.1.0.-1', undefined],
    ['10.1.0.1 ', undefined],
    ['10.1.0.0x1', undefined],
    ['10.1..1', undefined],
    ['', undefined],
  ])('"%s" is %s', (text, number) => {
    expect(parseIpv4Address(text)).toBe(number)
  })

  test.each<[text: string, unicast: boolean]>([
    ['0.1.2.3', false],
    ['1.0.0.0', true],
    ['126.255.255.255', true],
    ['127.0.0.1', false],
    ['223.255.255.255', true],
    ['224.0.0.1', false],
    ['239.255.255.255', false],
    ['240.0.0.1', true],
    ['255.255.255.254', true],
    ['255.255.255.255', false],
  ])('%s is unicast: %s', (text, unicast) => {
    expect(isUnicast(parseIpv4Address(text)!)).toBe(unicast)
  })
})

describe('blocks', () => {
  test.each<[text: string, valid: boolean]>([
    ['10.1.0.96/28', true],
    ['10.1.0.97/28', false],
    ['10.1.0.97/32', true],
    ['0.0.0.0/0', true],
    ['128.0.0.0/1', true],
    ['10.1.0.0/33', false],
    ['10.1.0.0/', false],
    ['10.1.0.0/08', false],
    ['10.1.0.0', false],
    ['10.1.0.0/8/8', false],
  ])('"%s" is a block: %s', (text, valid) => {
    const block = parseIpv4Block(text)
    expect(block !== undefined).toBe(valid)
    if (block !== undefined) expect(formatIpBlock(block)).toBe(text)
  })

  test('a block contains its address, but not the address after its end', async () => {
    await fc.assert(
      fc.property(address, fc.integer({ min: 1, max: 32 }), (number, prefixLength) => {
        const block = ipBlockOf(number, prefixLength)
        const next = Number(block.base) + 2 ** (32 - prefixLength)
        expect(isIn(block, number)).toBe(true)
        if (next <= 0xffffffff) expect(isIn(block, next)).toBe(false)
      }),
      SEEDED,
    )
  })

  test('the covering block contains all addresses, and neither of its halves does', async () => {
    await fc.assert(
      fc.property(fc.array(address, { minLength: 1, maxLength: 5 }), (numbers) => {
        const { base, prefixLength } = coveringBlocks(numbers)[0] as IpBlock<number>
        const inside = (length: number, at: number) => numbers.every((number) => isIn(ipBlockOf(at, length), number))
        expect(inside(prefixLength, base)).toBe(true)
        if (prefixLength < 32) {
          expect(inside(prefixLength + 1, base)).toBe(false)
          expect(inside(prefixLength + 1, base + 2 ** (31 - prefixLength))).toBe(false)
        }
      }),
      SEEDED,
    )
  })
})
