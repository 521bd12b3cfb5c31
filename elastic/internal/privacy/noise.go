package privacy

import (
	"math"
	"math/bits"
	"math/rand/v2"
)

// AddNoise adds a discrete Gaussian with a scale of sigma to each element, modulo 2³². The noise is whole numbers, since
// the gaps between floats can betray what noise was added to (Mironov, 2012).
func AddNoise(x []int32, sigma float64) {
	coins := newCoins()
	bell := newStaircase(sigma)
	for i := range x {
		x[i] += int32(bell.draw(coins))
	}
}

// A staircase covers the right half of the bell exp(-y²/2σ²) with tiles of equal size. A draw takes a random point of a
// random tile's stair, and is rejected if that lies above the bell. The stairs are narrow, so that most draws need only one
// random word and no exponential.
type staircase struct {
	sigma  float64
	width  int64   // of a stair; a power of two
	peak   float64 // the height of the bell, in tiles
	stairs []stair
	tiles  []uint16 // the stair of each
}

type stair struct {
	height float64 // in tiles
	sure   uint16  // a coin that begins with a smaller number is below the bell on the whole stair
}

const (
	tileBits       = 14
	coinBits       = 16
	stairsPerSigma = 16 // at least, and fewer than twice as many, unless they are 1 wide
	reach          = 16 // times σ; the bell has less than 10⁻⁵⁶ of its mass beyond
)

func newStaircase(sigma float64) *staircase {
	s := &staircase{sigma: sigma, tiles: make([]uint16, 0, 1<<tileBits)}
	s.width = 1 << bits.Len64(uint64(sigma/stairsPerSigma/2))
	count := int64(reach*sigma)/s.width + 1

	// Rounding a height up takes at most one more tile.
	area := 0.0
	for i := range count {
		area += s.bell(i * s.width)
	}
	s.peak = float64(1<<tileBits-count-1) / area

	for i := range count {
		height := math.Ceil(s.peak * s.bell(i*s.width))
		lowest := s.peak * s.bell((i+1)*s.width)
		s.stairs = append(s.stairs, stair{height: height, sure: uint16(lowest / height * (1 << coinBits))})
		for range int(height) {
			s.tiles = append(s.tiles, uint16(i))
		}
	}
	return s
}

func (s *staircase) bell(y int64) float64 {
	z := float64(y) / s.sigma
	return math.Exp(-z * z / 2)
}

// draw returns y with a probability proportional to exp(-y²/2σ²). It divides a random word like this:
//
//	| sign: 1 | place on the stair: up to 33 | start of the coin: 16 | tile: 14 |
func (s *staircase) draw(coins *rand.Rand) int64 {
	for {
		word := coins.Uint64()
		tile := int(word % (1 << tileBits))
		coin := uint16(word >> tileBits)
		place := int64(word>>(tileBits+coinBits)) & (s.width - 1)
		sign := int64(word)>>63 | 1
		if tile >= len(s.tiles) {
			continue
		}

		index := s.tiles[tile]
		y := int64(index)*s.width + place
		if y == 0 && sign < 0 { // or it would be drawn twice as often
			continue
		}
		if coin < s.stairs[index].sure {
			return sign * y
		}

		wholeCoin := (float64(coin) + coins.Float64()) / (1 << coinBits)
		if wholeCoin*s.stairs[index].height < s.peak*s.bell(y) {
			return sign * y
		}
	}
}
