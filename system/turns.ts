/** Runs asynchronous steps one at a time, in the order of the calls. A step that fails does not stop the next. */
export type InTurn = <Result>(step: () => Result | Promise<Result>) => Promise<Result>

export function createTurns(): InTurn {
  let last: Promise<unknown> = Promise.resolve()
  return (step) => {
    const result = last.then(step)
    last = result.catch(() => undefined)
    return result
  }
}
