package compiler

import (
	"fmt"
	"testing"

	"gorgonia.org/gorgonia"
)

// The shapes have more lines than a group, and rows that are longer than the vector of ones.
func TestReductionsOnEachAxis(t *testing.T) {
	type reduce = func(x *gorgonia.Node, axes ...int) (*gorgonia.Node, error)
	for name, f := range map[string]reduce{"Sum": gorgonia.Sum, "SoftMax": gorgonia.SoftMax, "LogSoftMax": gorgonia.LogSoftMax} {
		for _, shape := range [][]int{{3, 70, 67}, {2, 5, 1100}, {150, 4, 3}} {
			for axis := range shape {
				likeGorgonia(t, fmt.Sprint(name, shape, axis), func(r *trial) *gorgonia.Node {
					r.tolerance = 50
					return r.weighted(r.watch(must(f(r.input(shape...), axis))))
				})
			}
		}
	}
}
