/** Builds TSIG-signed responses (RFC 8945, section 5.3) byte by byte. */
import { createHmac } from 'node:crypto'
import { AUTHORITATIVE_ANSWER, encode, type Answer } from 'dns-packet'
import type { Signed, TsigKey } from '../../../../node/host/dns/dns-messages.ts'

export const KEY: TsigKey = { name: 'dpr', algorithm: 'hmac-sha256', secret: Buffer.from('a secret') }

export function plainReply(request: Signed, answers: Answer[] = [], code = 0): Buffer {
  const id = request.bytes.readUInt16BE(0)
  return encode({ type: 'response', id, flags: AUTHORITATIVE_ANSWER | code, questions: [], answers })
}

/** @param error code in the TSIG record; other than 0: without a signature, as for a key that is unknown */
export function signedReply(request: Signed, reply: Buffer, { secret = KEY.secret, error = 0 } = {}): Buffer {
  const name = Buffer.from('\x03dpr\0', 'latin1')
  const algorithm = Buffer.from('\x0bhmac-sha256\0', 'latin1')
  const [classAndTtl, time] = [Buffer.from('00ff00000000', 'hex'), Buffer.from('00006800000a012c', 'hex')]
  const end = Buffer.from([0, error, 0, 0])
  const before = [Buffer.from([0, request.mac.length]), request.mac, reply]
  const whole = Buffer.concat([...before, name, classAndTtl, algorithm, time, end])
  const mac = error === 0 ? createHmac('sha256', secret).update(whole).digest() : Buffer.alloc(0)
  const data = Buffer.concat([algorithm, time, Buffer.from([0, mac.length]), mac, reply.subarray(0, 2), end])
  const type = Buffer.from('00fa', 'hex')
  const signed = Buffer.concat([reply, name, type, classAndTtl, Buffer.from([0, data.length]), data])
  signed[11]!++
  return signed
}
