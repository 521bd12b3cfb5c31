package allreduce

import "math/rand/v2"

// noise returns numbers with which to time a link. A tunnel would compress zeros, unless the link is encrypted.
// The numbers are tiny, so that they can be summed again and again.
func noise(bytes int) []float32 {
	x := make([]float32, (bytes+3)/4)
	for i := range x {
		x[i] = (rand.Float32() - 0.5) * 1e-30
	}
	return x
}
