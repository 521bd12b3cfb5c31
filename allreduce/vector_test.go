package allreduce_test

import (
	"testing"

	"github.com/ringrun/ringrun/allreduce"
)

func panics(f func()) (yes bool) {
	defer func() { yes = recover() != nil }()
	f()
	return
}

func TestVector(t *testing.T) {
	x := []float64{1, 2, 3, 4}
	v := allreduce.Of(x)
	allreduce.Elements[float64](v.Slice(1, 3))[0] = 20
	if v.Len() != 4 || v.Type() != allreduce.Float64 || len(v.Bytes()) != 32 || x[1] != 20 || v.Slice(4, 4).Len() != 0 {
		t.Errorf("%d %v in %d bytes, %v", v.Len(), v.Type(), len(v.Bytes()), x)
	}
	if v := allreduce.Of([]int32(nil)); v.Len() != 0 || v.Bytes() != nil || v.Slice(0, 0).Len() != 0 {
		t.Errorf("nil has %d elements", v.Len())
	}
	for name, f := range map[string]func(){
		"slice beyond the end": func() { v.Slice(2, 5) },
		"slice backward":       func() { v.Slice(3, 2) },
		"wrong type":           func() { allreduce.Elements[float32](v) },
	} {
		if !panics(f) {
			t.Errorf("%s: no panic", name)
		}
	}
}
