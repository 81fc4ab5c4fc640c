/** This node's two roles in rolling deploys: it votes on the turns of all nodes, and it runs its own deploy. No I/O. */
import { Deploy, type DeployParts, type DeployRecord } from './deploy.ts'
import type { Request, Response, Sighting } from './messages.ts'
import { Turn, type TurnParts } from './turn.ts'
import { Voter, type Grant, type VoterParts } from './voter.ts'

export interface ParticipantParts extends Omit<DeployParts & TurnParts & VoterParts, 'turn' | 'nextTicket' | 'save'> {
  grant: { readonly value: Grant | undefined; save: VoterParts['save'] }
  record: { readonly value: DeployRecord | undefined; save: DeployParts['save'] }
  viewOf: (id: string) => Sighting
}

export class Participant {
  readonly deploy: Deploy
  readonly #turn: Turn
  readonly #voter: Voter
  readonly #viewOf: ParticipantParts['viewOf']

  constructor({ grant, record, viewOf, ...parts }: ParticipantParts) {
    const voter = new Voter({ ...parts, save: grant.save }, grant.value)
    const turn = new Turn(parts)
    this.deploy = new Deploy({ ...parts, turn, nextTicket: () => voter.nextTicket(), save: record.save }, record.value)
    this.#turn = turn
    this.#voter = voter
    this.#viewOf = viewOf
  }

  respond(from: string, request: Request): Response {
    const { hasFailed, isActive } = this.deploy
    if (request.type === 'vote') return { ...this.#voter.vote(from, request), hasFailed, ...this.#viewOf(from) }
    if (request.type === 'check') return hasFailed || isActive ? {} : { released: this.#turn.attempt }
    this.#voter.release(from, request.attempt, request.keepsPlace)
    return {}
  }
}
