package plan

import (
	"cmp"
	"math"

	"github.com/ringrun/ringrun/allreduce/sparse/breakeven"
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
		return bad("tables of %d parameters in rows of %d, expected at least one row, and at most the model's %d parameters", t.Params, t.Length, params)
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
	numberBytes  = 4     // of the number of a row
	float32Bytes = 4     // of an element to which the share of a codec refers
	rowWork      = 25e-9 // seconds in which a peer adds a row to the sum, as measured for rows of 16
)

// touched returns how many different rows a peer sends in one sum. Those of local steps are drawn independently.
func (s Setup) touched() float64 {
	rows, each := float64(s.Tables.Params/s.Tables.Length), float64(s.Tables.Touched)
	if s.Constant {
		each /= float64(s.Peers)
	}
	return rows * (1 - math.Pow(1-each/rows, float64(s.Alone)))
}

// tablesCost returns the cost of the way that a run chooses for the tables: an all-reduce, or an all-gather of the
// rows after their counts. Rows have no codec.
func (s Setup) tablesCost() cost {
	if !s.byRows() {
		return s.wholeCost(s.Tables.Params * s.Width)
	}

	n := float64(s.Peers)
	received := (n - 1) * s.rowBytes()
	raw := s.withoutCodec()
	rows := cost{raw.cost(numberBytes*s.Peers).time() + s.Local.Latency.Seconds(), received / s.Local.Bandwidth, 0, "rows"}
	if s.hosts() > 1 {
		rows.latency += raw.ring(s.Peers, s.hosts(), 0).latency / 2
		rows.bytes = received / s.Link.Bandwidth
		rows.wire = received
	}
	rows.bytes += n * s.touched() * rowWork
	return rows
}

// byRows reports whether a run sends the touched rows of the tables. A compression method takes whole tables.
func (s Setup) byRows() bool {
	t := s.Tables
	if codecs[s.Codec].late || !breakeven.Large(t.Params/t.Length, t.Params*s.Width) {
		return false
	}

	n := float64(s.Peers)
	sum := breakeven.Sum{
		Peers:      s.Peers,
		Bytes:      float64(t.Params) * float64(s.Width),
		Rows:       n * s.touched(),
		RowBytes:   n * s.rowBytes(),
		LeastBytes: s.rowBytes(),
	}
	switch {
	case s.Codec != "raw": // all others are lossy, and use links even on one host
		sum.LossyBytes = s.encodedBytes(float64(t.Params) * float32Bytes)
	case s.hosts() == 1:
		sum.SharedMemory = true
	default:
		sum.Links = &breakeven.Links{
			AllReduce: func(bytes int) float64 { return 1e9 * s.wholeCost(bytes).time() },
			Counting:  1e9 * s.cost(numberBytes*s.Peers).time(),
			Step:      1e9 * s.ring(s.Peers, s.hosts(), 0).latency / (2 * (n - 1)),
			Bandwidth: s.Link.Bandwidth,
		}
	}
	return sum.ByRows()
}

// Peers avoid the algorithms that send whole vectors if that takes longer than slowTransfer seconds, or if the
// vector has more than pipelinedBytes; see allreduce.Costs.
const (
	slowTransfer   = 10e-3
	pipelinedBytes = 256 << 10
)

// wholeCost is like cost, for tables. They are larger than buckets, so that the peers' dislike of sending whole
// vectors matters.
func (s Setup) wholeCost(size int) cost {
	return s.cheapest(size, func(c cost) float64 {
		price := c.time()
		if c.algorithm != "exchange" && c.algorithm != "dissemination" {
			return price
		}

		if c.bytes > slowTransfer {
			price += c.bytes / 2
		}
		if size > pipelinedBytes {
			price += (price - c.latency - c.bytes*pipelinedBytes/float64(size)) / 4
		}
		return price
	})
}

// rowBytes returns the size of the rows that a peer sends in one sum.
func (s Setup) rowBytes() float64 {
	return s.touched() / float64(s.Tables.Touched) * s.Tables.Bytes(s.Width)
}

func (s Setup) hosts() int { return (s.Peers + s.Slots - 1) / s.Slots }

func (s Setup) withoutCodec() Setup {
	s.Codec = "raw"
	return s
}
