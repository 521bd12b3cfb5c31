package privacy

import (
	secret "crypto/rand"
	"math"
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
