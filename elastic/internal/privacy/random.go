package privacy

import (
	secret "crypto/rand"
	"math"
	"math/bits"
	"math/rand/v2"
)

// newCoins returns a ChaCha8 generator under a new key from the operating system. No seed of the run enters it.
func newCoins() *rand.Rand {
	var key [32]byte
	secret.Read(key[:]) // it ends the program if the system has no random numbers
	return rand.New(rand.NewChaCha8(key))
}

// Poisson returns each of the numbers from 0 up to count with a probability, independently and in ascending order.
func Poisson(count int, rate float64) (drawn []int) {
	coins := newCoins()
	perMiss := math.Log1p(-rate)

	for next := 0; ; next++ {
		misses := math.Floor(math.Log1p(-coins.Float64()) / perMiss)
		if misses >= float64(count-next) {
			return drawn
		}
		next += int(misses)
		drawn = append(drawn, next)
	}
}

// AddNoise adds a discrete Gaussian with a scale of sigma to each element, modulo 2³². The noise is whole numbers, since
// the gaps between floats can betray what noise was added to (Mironov, 2012).
func AddNoise(x []int32, sigma float64) {
	coins := newCoins()
	for i := range x {
		x[i] += int32(discreteGaussian(coins, sigma))
	}
}

// discreteGaussian returns y with a probability proportional to exp(-y²/2σ²). It draws from a staircase whose steps are
// ⌈σ⌉ wide and halve in height, and rejects by a coin of 53 bits.
func discreteGaussian(coins *rand.Rand, sigma float64) int64 {
	const headroom = math.Ln2 - 0.5 // the logarithm of the most by which the bell exceeds the staircase
	width := int64(math.Ceil(sigma))

	for {
		word := coins.Uint64()
		isNegative := word&1 == 1
		stair := bits.TrailingZeros64(word >> 1)
		y := int64(stair)*width + coins.Int64N(width)

		z := float64(y) / sigma
		if (isNegative && y == 0) || coins.Float64() >= math.Exp(float64(stair)*math.Ln2-z*z/2-headroom) {
			continue
		}
		if isNegative {
			return -y
		}
		return y
	}
}
