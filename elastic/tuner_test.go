package elastic

import (
	"testing"

	"github.com/ringrun/ringrun/allreduce"
)

// TestWideAreaCosts: between homes, small vectors take few steps, and large ones few bytes.
func TestWideAreaCosts(t *testing.T) {
	k := wideAreaCosts()
	for _, tt := range []struct {
		bytes         int
		fast, another allreduce.Algorithm
	}{
		{100, allreduce.Dissemination, allreduce.Ring},
		{16 << 20, allreduce.Ring, allreduce.Exchange},
	} {
		if f, a := k.Time(tt.fast, 9, tt.bytes), k.Time(tt.another, 9, tt.bytes); f >= a {
			t.Errorf("%d bytes among 9 peers: %v takes %v, %v %v", tt.bytes, tt.fast, f, tt.another, a)
		}
	}
}
