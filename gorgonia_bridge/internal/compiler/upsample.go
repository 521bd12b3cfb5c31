package compiler

import (
	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/engine"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// upsample repeats each pixel scale times in both directions.
func (loops[T]) upsample(scale int) compute {
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		x := engine.Elements[T](in[0])
		if !s.matches(len(x) * scale * scale) {
			return nil
		}

		to := s.output()
		y, wide := engine.Data[T](to), s.shape[3]
		for narrow := wide / scale; len(x) > 0; x, y = x[narrow:], y[scale*wide:] {
			for offset := range scale {
				for i, v := range x[:narrow] {
					y[i*scale+offset] = v
				}
			}
			for row := 1; row < scale; row++ {
				copy(y[row*wide:], y[:wide])
			}
		}
		return to
	}
}

// upsampleGradient sums each square of scale × scale pixels.
func (l loops[T]) upsampleGradient(scale int) compute {
	var sums []T
	return func(s *fastOp, in []gorgonia.Value) gorgonia.Value {
		dy := engine.Elements[T](in[2])
		if len(dy) != s.shape.TotalSize()*scale*scale {
			return nil
		}

		to := s.output()
		narrow := s.shape[3]
		wide := narrow * scale
		for dx := engine.Data[T](to); len(dx) > 0; dx, dy = dx[narrow:], dy[scale*wide:] {
			sums = append(sums[:0], dy[:wide]...)
			for row := 1; row < scale; row++ {
				l.Add(sums, sums, dy[row*wide:])
			}

			kernels.Gather(dx[:narrow], sums, scale)
			for offset := 1; offset < scale; offset++ {
				for i := range dx[:narrow] {
					dx[i] += sums[i*scale+offset]
				}
			}
		}
		return to
	}
}
