package plan

import (
	"cmp"
	"math"
)

// Tables describes the embeddings of a model, of whose gradients only the touched rows need to travel. The zero
// value means that there are none.
type Tables struct {
	Touched int // different rows that one peer touches in a step; with Setup.Constant, that a single peer would
	Params  int // of Setup.Params, those in tables; default: all
	Length  int // elements of a row; default 16
}

// WithDefaults returns t with its defaults, for a model of so many parameters.
func (t Tables) WithDefaults(params int) Tables {
	if t.Touched == 0 {
		return Tables{}
	}
	return Tables{t.Touched, cmp.Or(t.Params, params), cmp.Or(t.Length, 16)}
}

func (t Tables) validate(params int) error {
	switch {
	case t.Touched == 0:
	case t.Length < 1 || t.Params < t.Length || t.Params > params:
		return bad("tables of %d parameters in rows of %d, want at least one row, and at most the model's %d parameters", t.Params, t.Length, params)
	case t.Touched < 0 || t.Touched > t.Params/t.Length:
		return bad("%d touched rows, but tables of %d parameters have %d rows of %d", t.Touched, t.Params, t.Params/t.Length, t.Length)
	}
	return nil
}

// Bytes returns the size of a peer's touched rows with their numbers, for elements of width bytes.
func (t Tables) Bytes(width int) float64 {
	return float64(t.Touched) * float64(t.Length*width+numberBytes)
}

const (
	numberBytes = 4     // of the number of a row
	rowWork     = 25e-9 // seconds in which a peer adds a row to the sum, as measured for rows of 16
)

// touched returns how many different rows a peer sends in one sum. Those of local steps are drawn independently.
func (s Setup) touched() float64 {
	rows, each := float64(s.Tables.Params/s.Tables.Length), float64(s.Tables.Touched)
	if s.Constant {
		each /= float64(s.Peers)
	}
	return rows * (1 - math.Pow(1-each/rows, float64(s.Alone)))
}

// tablesCost returns the cost of the faster way for the tables: an all-reduce, or an all-gather of the rows after
// their counts. Rows have no codec, and a compression method takes whole tables.
func (s Setup) tablesCost() cost {
	dense, n := s.cost(s.Tables.Params*s.Width), float64(s.Peers)
	if codecs[s.Codec].late {
		return dense
	}
	received := (n - 1) * s.touched() / float64(s.Tables.Touched) * s.Tables.Bytes(s.Width)
	raw := s
	raw.Codec = "raw"
	rows := cost{raw.cost(numberBytes*s.Peers).time() + s.Local.Latency.Seconds(), received / s.Local.Bandwidth, 0, "rows"}
	if hosts := (s.Peers + s.Slots - 1) / s.Slots; hosts > 1 {
		rows.latency += raw.ring(s.Peers, hosts, 0).latency / 2
		rows.bytes, rows.wire = received/s.Link.Bandwidth, received
	}
	if rows.bytes += n * s.touched() * rowWork; rows.time() < dense.time() {
		return rows
	}
	return dense
}
