/** The limits on validation requests and responses, which any member may send. */
import { expect, test } from 'vitest'
import { NO_CPU_ACCOUNT } from '../../../../gossip/topic.ts'
import { SERVICES_BYTES_MAX } from '../../../../node/base/config/service-keys.ts'
import {
  encodePages,
  readValidation,
  TOPIC_CONFIG_VALIDATE,
} from '../../../../node/interfaces/configuration/messages.ts'
import { Validator } from '../../../../node/interfaces/configuration/validator.ts'

const pagesOf = (json: string, toFiles = false) =>
  encodePages(Buffer.from(json), toFiles).map((page) => TOPIC_CONFIG_VALIDATE.read(page)!)
const withCheck = (send: string) => [{ name: 'db', protocol: 'tcp', port: 1, check: { type: 'tcp', send } }]

function validator(problems = 0, nowMs = () => 0): Validator {
  return new Validator({
    files: { replace: async () => undefined, remove: async () => undefined },
    nowMs,
    stateDirectory: '/state',
    hasKeys: () => true,
    isFileEdited: async () => false,
    readCheckFiles: async () => undefined,
    fileServices: () => [],
    servicesInForce: () => [],
    resolved: () => [withCheck('secret'), withCheck('other secret')],
    check: () => Array.from({ length: problems }, () => ({ message: '\0'.repeat(9_999), remedy: '€'.repeat(9_999) })),
  })
}

test('an upload over the size limit is refused at its first page', () => {
  expect(pagesOf(' '.repeat(SERVICES_BYTES_MAX + 1))[0]).toBeUndefined()
})

test("one member cannot displace another's upload, and many cannot fill the memory", async () => {
  const [first, last] = pagesOf('[]'.padEnd(70_000))
  const node = validator()
  const uploadBeside = async (other: (i: number) => string) => {
    await node.receive('h1', first!, NO_CPU_ACCOUNT)
    for (let i = 0; i < 20; i++) await node.receive(other(i), first!, NO_CPU_ACCOUNT)
    return node.receive('h1', last!, NO_CPU_ACCOUNT)
  }
  expect(await uploadBeside(() => 'h2')).toMatchObject({ problems: [] })
  await expect(uploadBeside(String)).rejects.toThrow('too many validations')
})

test('a validation pauses the next one for as long as it has taken', async () => {
  let nowMs = 0
  const node = validator(0, () => nowMs)
  const slow = { ...NO_CPU_ACCOUNT, work: <T>(act: () => T) => ((nowMs += 5), act()) }
  const both = Promise.all(['h1', 'h2'].map((from) => node.receive(from, pagesOf('[]')[0]!, slow)))
  await expect.poll(() => nowMs).toBeGreaterThan(0)
  expect(nowMs).toBe(5)
  nowMs = 10
  await both
  expect(nowMs).toBe(15)
})

test('a long validation runs in slices, and a member gets only one at a time', async () => {
  let [nowMs, slices] = [0, 0]
  const node = validator(0, () => (nowMs += 50))
  const counted = { ...NO_CPU_ACCOUNT, work: <T>(act: () => T) => (slices++, act()) }
  const page = pagesOf(JSON.stringify(Array.from({ length: 8 }, (_, i) => ({ protocol: 'tcp', port: 1 + i }))))[0]!
  const first = node.receive('h1', page, counted)
  await expect(node.receive('h1', page, counted)).rejects.toThrow('too many validations')
  expect(await first).toMatchObject({ problems: [] })
  expect(slices).toBeGreaterThanOrEqual(4)
})

test('a response fits into one message, and names keys without their values', async () => {
  const long = await validator(100).receive('h1', pagesOf('[]')[0]!, NO_CPU_ACCOUNT)
  expect(readValidation(Buffer.from(JSON.stringify(long)))).toEqual(long)
  const reset = await validator().receive('h1', pagesOf('[]', true)[0]!, NO_CPU_ACCOUNT)
  expect(reset!.fileDifferences).toEqual(['db (check.send)'])
})

test("a peer's text has no control characters", () => {
  const response = { problems: [], fileHash: '', fileDifferences: ['a\n\u001B'] }
  expect(readValidation(Buffer.from(JSON.stringify(response)))!.fileDifferences).toEqual([String.raw`a\u000a\u001b`])
})
