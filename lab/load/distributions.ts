/**
 * Probability distributions for web traffic, with their analytic moments. All use inverse transform sampling, so each
 * value consumes one uniform random number. The exponential and Zipf distributions are in simulate/random.ts.
 */
import { boundedPareto, type Random } from '../simulate/random.ts'

export interface Distribution {
  /** The value that this share of all values does not exceed; share in [0, 1). */
  quantile(share: number): number
  /** E(Xⁿ): the mean for n = 1. */
  moment(n: number): number
}

export function draw(distribution: Distribution, random: Random): number {
  return distribution.quantile(random())
}

/**
 * Pareto distribution: heavy-tailed, cut off so that all its moments exist (but for the formula: not the one that equals the
 * shape).
 */
export function pareto(shape: number, least: number, most: number): Distribution {
  const kept = 1 - (least / most) ** shape
  return {
    quantile: (share) => boundedPareto(() => share, shape, least, most),
    moment: (n) => (shape * least ** n * (1 - (least / most) ** (shape - n))) / ((shape - n) * kept),
  }
}

/** Lognormal distribution: exp(N(mu, sigma²)), without what exceeds `most`. */
export function lognormal(mu: number, sigma: number, most: number): Distribution {
  const end = (Math.log(most) - mu) / sigma
  const kept = normalCdf(end)
  return {
    quantile: (share) => Math.exp(mu + sigma * normalQuantile(share * kept)),
    moment: (n) => (Math.exp(n * mu + (n * sigma) ** 2 / 2) * normalCdf(end - n * sigma)) / kept,
  }
}

export function weibull(shape: number, scale: number): Distribution {
  return {
    quantile: (share) => scale * (-Math.log(1 - share)) ** (1 / shape),
    moment: (n) => scale ** n * gamma(1 + n / shape),
  }
}

/* Functions that the moments are made of, by methods short enough to be checked at a glance. */

/** Standard deviations beyond which there is nothing that a double could tell from 0 or 1. */
const NORMAL_END = 8
const BISECTIONS = 60
/** Least number for which Stirling's series is exact to ten digits. */
const STIRLING_FROM = 10

/** Share of the standard normal distribution below x (G. Marsaglia, Evaluating the Normal Distribution, 2004). */
export function normalCdf(x: number): number {
  if (Math.abs(x) > NORMAL_END) return x < 0 ? 0 : 1
  let sum = x
  for (let term = x, i = 3; sum + term !== sum; i += 2) {
    term *= (x * x) / i
    sum += term
  }
  return 0.5 + (sum * Math.exp((-x * x) / 2)) / Math.sqrt(2 * Math.PI)
}

/** Inverse of `normalCdf`, by bisection. */
export function normalQuantile(share: number): number {
  let [low, high] = [-NORMAL_END, NORMAL_END]
  for (let i = 0; i < BISECTIONS; i++) {
    const middle = (low + high) / 2
    if (normalCdf(middle) < share) low = middle
    else high = middle
  }
  return high
}

/** Gamma function for x > 0, by Stirling's series and Γ(x) = Γ(x + 1) / x. */
export function gamma(x: number): number {
  if (x < STIRLING_FROM) return gamma(x + 1) / x
  return Math.sqrt((2 * Math.PI) / x) * (x / Math.E) ** x * Math.exp(1 / (12 * x) - 1 / (360 * x ** 3))
}
