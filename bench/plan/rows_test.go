package plan

import (
	"errors"
	"math"
	"testing"
	"time"
)

func TestTables(t *testing.T) {
	dense := Setup{Peers: 4, Params: 16e6, Compute: 5 * time.Millisecond, Late: true, Link: Link{Latency: 50 * time.Microsecond, Bandwidth: 118e6}}
	whole, err := dense.Predict()
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name   string
		change func(*Setup)
		wire   float64
	}{
		{"one row in a hundred", func(s *Setup) {}, 3 * 1e4 * 68},
		{"with a codec", func(s *Setup) { s.Codec = "int8" }, 3 * 1e4 * 68},
		{"longer rows", func(s *Setup) { s.Tables.Length = 64 }, 3 * 1e4 * 260},
		{"a constant batch", func(s *Setup) { s.Constant = true }, 3 * 2500 * 68},
		{"beside dense layers", func(s *Setup) { s.Params, s.Tables.Params = 32e6, 16e6 }, 3*1e4*68 + whole.Wire},
		{"local steps", func(s *Setup) { s.Alone = 2 }, 3 * 19900 * 68 / 2},
		{"most rows", func(s *Setup) { s.Tables.Touched = 6e5 }, whole.Wire},
	} {
		s := dense
		s.Tables.Touched = 1e4
		tt.change(&s)
		if p, err := s.Predict(); err != nil || math.Abs(p.Wire/tt.wire-1) > 1e-6 || (p.Algorithm == "rows") == (tt.wire == whole.Wire) {
			t.Errorf("%s: %v bytes by %s, want %v; %v", tt.name, p.Wire, p.Algorithm, tt.wire, err)
		}
	}
	for _, tables := range []Tables{{Touched: 1e6 + 1}, {Touched: 1, Params: 17e6}, {Touched: 1, Params: 8}} {
		dense.Tables = tables
		if _, err := dense.Predict(); !errors.As(err, new(*ErrSetup)) {
			t.Errorf("%+v: got %v", tables, err)
		}
	}
}
