package bridge

import (
	"math"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
)

// The arithmetic of SyncBatchNorm, forward and backward, on plain slices. syncnorm.go calls it, and
// exchanges the moments and sums between peers.

// moments are the statistics of a batch: for each channel the mean, and the sum of squared
// deviations from it. They are float64, whatever the type of the elements.
type moments struct {
	count  float64
	mean   []float64
	square []float64
}

type float interface{ float32 | float64 }

// planes is a tensor of shape (rows, channels, …), seen as one plane of area elements for each row
// and channel.
type planes[T float] struct {
	all                  []T
	rows, channels, area int
}

// each calls f with the channel and the index range of every plane in the first rows rows.
func (p planes[T]) each(rows int, f func(channel, lo, hi int)) {
	lo := 0
	for range rows {
		for c := range p.channels {
			f(c, lo, lo+p.area)
			lo += p.area
		}
	}
}

func newMoments(channels int) moments {
	return moments{mean: make([]float64, channels), square: make([]float64, channels)}
}

// momentsOf returns the moments of the first rows rows of x.
func momentsOf[T float](x planes[T], rows int) moments {
	m := newMoments(x.channels)
	if m.count = float64(rows * x.area); rows == 0 {
		return m
	}
	x.each(rows, func(c, lo, hi int) {
		sum := 0.0
		for _, v := range x.all[lo:hi] {
			sum += float64(v)
		}
		m.mean[c] += sum
	})
	for c := range m.mean {
		m.mean[c] /= m.count
	}
	x.each(rows, func(c, lo, hi int) {
		mean, sum := m.mean[c], 0.0
		for _, v := range x.all[lo:hi] {
			away := float64(v) - mean
			sum += float64(away * away)
		}
		m.square[c] += sum
	})
	return m
}

// runningMoments returns moments with the mean and variance given.
func runningMoments(mean, variance array.Array) moments {
	m := newMoments(mean.Len())
	m.count = 1
	for c := range m.mean {
		m.mean[c], m.square[c] = mean.At(c), variance.At(c)
	}
	return m
}

// numbers returns the moments as one vector, for an all-reduce.
func (m moments) numbers() []float64 {
	return append(append([]float64{m.count}, m.mean...), m.square...)
}

// momentsFrom is the inverse of numbers.
func momentsFrom(x []float64) moments {
	n := (len(x) - 1) / 2
	return moments{x[0], x[1 : 1+n : 1+n], x[1+n:]}
}

// scales returns 1 over the standard deviation of each channel.
func (m moments) scales(epsilon float64) []float64 {
	by := make([]float64, len(m.mean))
	for c := range by {
		by[c] = 1 / math.Sqrt(m.square[c]/m.count+epsilon)
	}
	return by
}

// normalised returns (x - mean) / standard deviation.
func normalised[T float](m moments, x planes[T], epsilon float64) []T {
	out, by := make([]T, len(x.all)), m.scales(epsilon)
	x.each(x.rows, func(c, lo, hi int) {
		mean, by, to := m.mean[c], by[c], out[lo:hi]
		for i, v := range x.all[lo:hi] {
			to[i] = T((float64(v) - mean) * by)
		}
	})
	return out
}

// updateRunning updates a running mean and variance with these moments.
func (m moments) updateRunning(mean, variance array.Array, momentum float64) {
	for c := range m.mean {
		mean.Set(c, float64(momentum*m.mean[c])+float64((1-momentum)*mean.At(c)))
		variance.Set(c, float64(momentum*m.square[c]/max(m.count-1, 1))+float64((1-momentum)*variance.At(c)))
	}
}

// products returns the sums of dy and of dy·(x - mean) for each channel, over the first rows.
func products[T float](m moments, x, dy planes[T], rows int) []float64 {
	sums := make([]float64, 2*x.channels)
	x.each(rows, func(c, lo, hi int) {
		mean, sum, dot, d := m.mean[c], 0.0, 0.0, dy.all[lo:hi]
		for i, v := range x.all[lo:hi] {
			sum += float64(d[i])
			dot += float64(d[i]) * (float64(v) - mean)
		}
		sums[c] += sum
		sums[x.channels+c] += dot
	})
	return sums
}

// gradientOf returns the gradient of x, given the result of products summed over all peers. The
// gradient is zero beyond the first rows rows.
func gradientOf[T float](m moments, x, dy planes[T], sums []float64, rows int, epsilon float64) []T {
	out, by := make([]T, len(x.all)), m.scales(epsilon)
	x.each(rows, func(c, lo, hi int) {
		mean, by, d, to := m.mean[c], by[c], dy.all[lo:hi], out[lo:hi]
		sum, dot := sums[c]/m.count, by*by*sums[x.channels+c]/m.count
		for i, v := range x.all[lo:hi] {
			to[i] = T((float64(d[i]) - sum - (float64(v)-mean)*dot) * by)
		}
	})
	return out
}
