package compress

import (
	"context"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/internal/simd"
)

// powerSGD is the compressor that sums a low-rank approximation of each matrix M: Vogels et al., "PowerSGD:
// Practical Low-Rank Gradient Compression for Distributed Optimization" (2019). A tensor is viewed as a
// matrix whose rows are its first dimension. Each step computes
//
//	P = M Q    all-reduced, then orthonormalised
//	Q = Mᵀ P   all-reduced
//	P Qᵀ       the sum of all peers' M, minus the residuals
//
// and the next step starts from that Q. P and Q can be all-reduced because they are linear in M.
// Everything computed from the summed P and Q must be bitwise equal on all processors, so the
// code avoids fused multiply-adds, and adds in a fixed order.
type powerSGD struct {
	rank int

	left, right, mine []float32 // P, Q, and this peer's part of Q, of all matrices
	row               []float32 // scratch for one row
}

func newPowerSGD(p *parameters) Method {
	w := &powerSGD{rank: p.integer("rank", 4, 1, 1024)}
	return &feedback{compressor: w, name: p.name()}
}

// A matrix is the shape of a tensor and its low-rank factors, which are stored column by column.
type matrix struct {
	rows, cols, rank  int
	left, right, mine []float32
}

func (w *powerSGD) matrix(t Tensor) matrix {
	rows := t.Shape[0]
	cols := len(t.To) / rows
	return matrix{rows: rows, cols: cols, rank: min(w.rank, rows, cols)}
}

func (w *powerSGD) compresses(t Tensor) bool {
	if flat(t) {
		return false
	}
	m := w.matrix(t)
	return len(t.To) > 2*m.rank*(m.rows+m.cols)
}

func (w *powerSGD) reset() { clear(w.right) }

func (w *powerSGD) sum(ctx context.Context, c *allreduce.Comm, step uint64, parts []part) error {
	all := w.matrices(parts)
	for i, m := range all {
		orthogonalise(m.right, m.cols)
		fill(m.right, m.cols, rand.New(rand.NewPCG(step, uint64(parts[i].index))))
		for row := range m.rows {
			x := parts[i].rest[row*m.cols:][:m.cols]
			for k := range m.rank {
				m.left[k*m.rows+row] = w.dot(x, m.right[k*m.cols:][:m.cols])
			}
		}
	}
	if err := c.AllReduce(ctx, allreduce.Of(w.left), allreduce.Sum); err != nil {
		return err
	}
	clear(w.mine)
	for i, m := range all {
		orthogonalise(m.left, m.rows)
		m.each(func(row, k int, by float32) {
			w.addTimes(m.mine[k*m.cols:][:m.cols], parts[i].rest[row*m.cols:], by)
		})
		m.each(func(row, k int, by float32) {
			w.addTimes(parts[i].rest[row*m.cols:][:m.cols], m.mine[k*m.cols:], -by)
		})
	}
	copy(w.right, w.mine)
	if err := c.AllReduce(ctx, allreduce.Of(w.right), allreduce.Sum); err != nil {
		return err
	}
	for i, m := range all {
		clear(parts[i].To)
		m.each(func(row, k int, by float32) {
			w.addTimes(parts[i].To[row*m.cols:][:m.cols], m.right[k*m.cols:], by)
		})
	}
	return nil
}

// matrices allocates the factors if necessary, and returns each part's slices of them.
func (w *powerSGD) matrices(parts []part) (all []matrix) {
	left, right, cols := 0, 0, 0
	for _, p := range parts {
		m := w.matrix(p.Tensor)
		left, right, cols = left+m.rank*m.rows, right+m.rank*m.cols, max(cols, m.cols)
		all = append(all, m)
	}
	if len(w.left) != left || len(w.right) != right {
		w.left, w.right, w.mine, w.row = make([]float32, left), make([]float32, right), make([]float32, right), make([]float32, cols)
	}
	left, right = 0, 0
	for i := range all {
		m := &all[i]
		m.left = w.left[left:][:m.rank*m.rows]
		m.right, m.mine = w.right[right:][:m.rank*m.cols], w.mine[right:][:m.rank*m.cols]
		left, right = left+len(m.left), right+len(m.right)
	}
	return all
}

// each calls f for all elements of the left factor.
func (m *matrix) each(f func(row, k int, by float32)) {
	for row := range m.rows {
		for k := range m.rank {
			f(row, k, m.left[k*m.rows+row])
		}
	}
}

// addTimes adds y times by to x.
func (w *powerSGD) addTimes(x, y []float32, by float32) {
	t := w.row[:copy(w.row, y[:len(x)])]
	simd.Float32.Scale(t, by)
	simd.Float32.Add(x, t)
}

// dot returns the sum of the products of x and y.
func (w *powerSGD) dot(x, y []float32) (sum float32) {
	t := w.row[:copy(w.row, x)]
	simd.Float32.Mul(t, y)
	for len(t) > 16 {
		half := len(t) / 2
		simd.Float32.Add(t[:half], t[len(t)-half:])
		t = t[:len(t)-half]
	}
	for _, v := range t {
		sum += v
	}
	return sum
}

// orthogonalise makes columns of n elements orthonormal, by the method of Gram and Schmidt.
// A column in the span of those before it becomes 0.
func orthogonalise(columns []float32, n int) {
	x := make([]float64, n)
	for at := 0; at < len(columns); at += n {
		column := columns[at : at+n]
		for i, v := range column {
			x[i] = float64(v)
		}
		before := length(x)
		for range 2 { // twice: the remainder of the first pass may be only rounding error
			for other := 0; other < at; other += n {
				y, d := columns[other:other+n], 0.0
				for i, v := range x {
					d += float64(v * float64(y[i]))
				}
				for i := range x {
					x[i] -= float64(d * float64(y[i]))
				}
			}
		}
		after := length(x)
		for i, v := range x {
			column[i] = float32(v / after)
		}
		if after <= 1e-6*before {
			clear(column)
		}
	}
}

func length(x []float64) float64 {
	sum := 0.0
	for _, v := range x {
		sum += float64(v * v)
	}
	return math.Sqrt(sum)
}

// fill replaces each all-zero column of n elements by a random one.
func fill(columns []float32, n int, r *rand.Rand) {
	for at := 0; at < len(columns); at += n {
		column := columns[at : at+n]
		if slices.ContainsFunc(column, func(v float32) bool { return v != 0 }) {
			continue
		}
		for i := range column {
			column[i] = r.Float32() - 0.5
		}
	}
}
