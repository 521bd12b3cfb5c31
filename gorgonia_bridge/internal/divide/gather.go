package divide

import (
	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/kernels"
)

// A gatherer sends a peer's rows of the factors while its pass goes on, and gives the common pass those of all peers.
type gatherer struct {
	place   place
	buckets []*bucket
	factors map[*node]*factor

	// These belong to the pass in progress. The buckets are started and awaited in their order, which is the same on all peers.
	ring             Ring
	started, awaited int
}

// A bucket has the factors that travel in one collective. Its memory has the rows of all of them for the first rank, then for the
// second, and so on.
type bucket struct {
	factors []*factor
	// sizes has the bytes of each rank, and length their sum.
	sizes  []int
	length int
	memory []byte

	// missing counts the factors that this peer has yet to compute. wait is set while the collective may be running.
	missing int
	wait    func() error
}

// bucketBytes is the size from which a bucket takes no further factor.
const bucketBytes = 64 << 10

// A factor is a node that the peers gather.
type factor struct {
	version
	gatherer *gatherer
	bucket   *bucket
	// buckets counts those up to its own.
	buckets int
	// offsets has the place of each rank's rows in the bucket.
	offsets []int
}

func newGatherer(factors map[*node]bool, own *passBuilder) *gatherer {
	g := &gatherer{place: own.place, factors: make(map[*node]*factor)}
	filled := bucketBytes
	for _, s := range own.schedule.steps {
		if s.action != compute || !factors[s.node] || s.as != own.schedule.layoutOf(s.node) {
			continue
		}

		if filled >= bucketBytes {
			g.buckets = append(g.buckets, new(bucket))
			filled = 0
		}
		filled += s.node.bytes()

		f := &factor{version: s.version, gatherer: g, bucket: g.buckets[len(g.buckets)-1], buckets: len(g.buckets)}
		f.bucket.factors = append(f.bucket.factors, f)
		g.factors[s.node] = f
		if !g.place.isIdle() {
			own.connect(s, output{take: f.take, home: f.ownRows})
		}
	}

	for _, b := range g.buckets {
		b.layOut(g.place.spans)
	}
	return g
}

func (b *bucket) layOut(spans []span) {
	for _, rows := range spans {
		first := b.length
		for _, f := range b.factors {
			f.offsets = append(f.offsets, b.length)
			b.length += kernels.CeilDiv(rows.bytesOf(f.node, f.as), kernels.LineBytes) * kernels.LineBytes
		}
		b.sizes = append(b.sizes, b.length-first)
	}
}

// begin is called before the peer's own pass.
func (g *gatherer) begin(r Ring) {
	g.ring, g.started, g.awaited = r, 0, 0
	for _, b := range g.buckets {
		if b.memory == nil {
			b.memory = newMemory(b.length)
		}
		if !g.place.isIdle() {
			b.missing = len(b.factors)
		}
	}
	g.startComplete()
}

func (g *gatherer) startComplete() {
	for ; g.started < len(g.buckets) && g.buckets[g.started].missing == 0; g.started++ {
		b := g.buckets[g.started]
		b.wait = g.ring.StartGather(b.memory, b.sizes)
	}
}

// finish waits for the buckets that the common pass has not needed.
func (g *gatherer) finish() error {
	g.ring = nil
	return g.await(len(g.buckets))
}

// abandon leaves their memory to the collectives that may still be running.
func (g *gatherer) abandon() {
	g.ring = nil
	for _, b := range g.buckets {
		if b.wait != nil {
			b.memory, b.wait = nil, nil
		}
	}
}

// await waits for the first n buckets.
func (g *gatherer) await(n int) error {
	for ; g.awaited < n; g.awaited++ {
		b := g.buckets[g.awaited]
		if err := b.wait(); err != nil {
			return err
		}
		b.wait = nil
	}
	return nil
}

func (f *factor) rowsOf(rank int) []byte {
	return f.bucket.memory[f.offsets[rank]:][:f.gatherer.place.spans[rank].bytesOf(f.node, f.as)]
}

func (f *factor) ownRows() []byte { return f.rowsOf(f.gatherer.place.rank) }

func (f *factor) take(v gorgonia.Value) error {
	if err := f.node.copyTo(f.ownRows(), v); err != nil {
		return err
	}

	f.bucket.missing--
	f.gatherer.startComplete()
	return nil
}

// A reception is the op by which the common pass waits for a factor. It reuses the memory of its result.
type reception struct {
	gorgonia.Iop
	factor *factor
	memory []byte
	result gorgonia.Value
}

func (g *gatherer) receptionOf(n *node) *reception {
	memory := newMemory(n.bytes())
	return &reception{factor: g.factors[n], memory: memory, result: valueOver(memory, n.dtype, n.shape)}
}

func (r *reception) String() string { return "gathering of " + r.factor.node.source.Name() }

func (r *reception) Do(...gorgonia.Value) (gorgonia.Value, error) {
	f := r.factor
	if err := f.gatherer.await(f.buckets); err != nil {
		return nil, err
	}

	for rank, rows := range f.gatherer.place.spans {
		rows.put(r.memory, f.rowsOf(rank), f.node, f.as)
	}
	return r.result, nil
}
