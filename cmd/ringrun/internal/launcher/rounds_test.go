package launcher

import (
	"testing"

	"github.com/ringrun/ringrun/elastic"
)

func TestRoundsCaution(t *testing.T) {
	for _, tt := range []struct {
		local int
		outer string
		want  bool
	}{{1, "auto", false}, {2, "", true}, {7, "auto", true}, {8, "auto", false}, {2, "average", false}, {2, "nesterov", false}} {
		var worker elastic.Config
		worker.Local, worker.Outer = tt.local, tt.outer
		if got := roundsCaution(worker); (got != "") != tt.want {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}
