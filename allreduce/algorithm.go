package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/allreduce/internal/cut"
)

// This file names the algorithms of an all-reduce and chooses one for each call: see selector.auto.
// Ring is in ringflow.go, Shared in board.go, and the others are in the files algorithm_….

// Algorithm is a way to all-reduce. All but TwoLevel make the same bits, unless a codec
// loses something.
type Algorithm uint8

const (
	// Auto is what promises to be the fastest; see Comm.Tune.
	Auto Algorithm = iota
	// Ring cuts the vector into one chunk for each peer; see ringflow.go.
	Ring
	// Exchange passes all vectors round whole; see algorithm_exchange.go.
	Exchange
	// Dissemination passes all vectors whole over the chords of the ring; see
	// algorithm_exchange.go. It needs ring.Config.Chords, and three peers.
	Dissemination
	// Shared reads what others have from their memory; see board.go. It needs peers
	// that share that of one host, and then it is what Auto takes for all vectors
	// without a codec.
	Shared
	// TwoLevel reduces within each host first; see algorithm_hierarchy.go. It needs
	// Comm.ByHosts, and is the only one whose bits differ from the ring's.
	TwoLevel
	// Direct sends each part straight to the peer that sums it up; see algorithm_direct.go. It
	// needs three peers and links between all of them, as ring.Config.Mesh gives, and
	// then it is what Auto takes where a codec loses something: that rounds each part
	// once and the sum once, while in a Ring every peer rounds the sum so far.
	Direct
)

var algorithmNames = [...]string{"auto", "ring", "exchange", "dissemination", "shared", "two-level", "direct"}

// String returns the name in lower case.
func (a Algorithm) String() string {
	if int(a) >= len(algorithmNames) {
		return fmt.Sprintf("algorithm %d", uint8(a))
	}
	return algorithmNames[a]
}

// ParseAlgorithm is the inverse of String.
func ParseAlgorithm(name string) (Algorithm, error) {
	if i := slices.Index(algorithmNames[:], name); i >= 0 {
		return Algorithm(i), nil
	}
	return 0, fmt.Errorf("%w: %q, there are %q", ErrAlgorithm, name, algorithmNames)
}

// ErrAlgorithm reports an algorithm that the ring, or the codec, does not allow.
var ErrAlgorithm = errors.New("allreduce: no such algorithm here")

// An algorithm is how an all-reduce uses the lanes of a ring. Each is a row of algorithms.
type algorithm interface {
	steps(n int) float64   // among n peers
	vectors(n int) float64 // that a peer sends
	uses(a *allReduce, l *lane) bool
	flow(a *allReduce, l *lane) flow // on a lane that it uses; called with the engine's lock held
}

var algorithms = [...]algorithm{
	Ring: byRing{}, Exchange: byExchange{}, Dissemination: byChords{}, Shared: byRing{}, TwoLevel: byHosts{}, Direct: byOwners{},
}

// by sets the algorithm that the caller wants, which is then part of what peers must agree on.
func (a *allReduce) by(how Algorithm) error {
	if err := a.e.allows(how, a.codec); err != nil {
		return err
	}
	a.algorithm, a.head.Root = how, cut.Form(int(how))
	return nil
}

func (a *allReduce) choose() {
	if a.algorithm == Auto {
		a.algorithm = a.e.auto(a.bytes, a.codec)
	}
}

func (a *allReduce) uses(l *lane) bool { return algorithms[a.algorithm].uses(a, l) }

func (a *allReduce) flow(l *lane) flow { return algorithms[a.algorithm].flow(a, l) }

// byRing is the usual algorithm. Its row also gives the costs of Shared, which uses no lanes.
type byRing struct{}

func (byRing) steps(n int) float64             { return float64(2 * (n - 1)) }
func (byRing) vectors(n int) float64           { return 2 * float64(n-1) / float64(n) }
func (byRing) uses(a *allReduce, l *lane) bool { return a.ringBased.uses(l) }
func (byRing) flow(a *allReduce, l *lane) flow { return a.ringBased.flow(l) }

// whole reports whether vectors travel whole, and every peer combines them.
func (a Algorithm) whole() bool { return a == Exchange || a == Dissemination }

// AllReduceBy is AllReduce by an algorithm of the caller's choice, which must be
// alike on all peers.
func (c *Comm) AllReduceBy(ctx context.Context, a Algorithm, x Vector, op Op) error {
	if err := checkOp("all-reduce", x, op); err != nil {
		return err
	}
	w := c.allReduce(x, op)
	if a != Auto && c.size > 1 {
		if err := w.by(a); err != nil {
			return err
		}
	}
	return c.run(ctx, w)
}

// Choice returns the algorithm that AllReduce takes for x.
func (c *Comm) Choice(x Vector) Algorithm {
	if c.size == 1 {
		return Auto
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.auto(len(x.Bytes()), c.codecFor(x.typ))
}

// Packs reports whether Config.Pack writes vectors of so many bytes, on their way between hosts
// or sites, that AllReduce takes without a codec.
func (c *Comm) Packs(bytes int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.hierarchy != nil && c.auto(bytes, nil) == TwoLevel && c.hierarchy.codec(nil, bytes) != nil
}

// A selector is the part of the engine that chooses the fastest algorithm.
type selector struct {
	engine    *engine
	small     int        // Config.SmallBytes, -1 if that is 0
	costs     *Costs     // by which it chooses; nil: by size alone; guarded by the engine's lock, with what follows
	hierarchy *hierarchy // for TwoLevel; nil unless ByHosts or BySites has made one
}

func newSelector(e *engine, small int) selector {
	if small <= 0 {
		small = -1 // not even empty vectors
	}
	return selector{engine: e, small: small}
}

// Algorithms returns those that the ring allows, Ring first; none in a ring of
// one. With a codec there are only Ring, TwoLevel and Direct, for the types that the
// codec takes, and Exchange between two peers if it loses nothing.
func (c *selector) Algorithms() []Algorithm {
	e := c.engine
	if e.size == 1 {
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	all := c.overLinks()
	if e.sharesMemory(nil) {
		all = append(all, Shared)
		slices.Sort(all)
	}
	if e.meshed {
		all = append(all, Direct)
	}
	return all
}

// overLinks returns the algorithms whose costs Tune measures. It is called with the engine's
// lock held.
func (c *selector) overLinks() []Algorithm {
	all := []Algorithm{Ring, Exchange}
	if c.engine.hasChords() {
		all = append(all, Dissemination)
	}
	if c.hierarchy != nil {
		all = append(all, TwoLevel)
	}
	return all
}

// allows returns an error if an algorithm cannot be taken here.
func (c *selector) allows(a Algorithm, codec Codec) error {
	if !slices.Contains(c.Algorithms(), a) {
		return fmt.Errorf("%w: %v among %d peers with %d chords", ErrAlgorithm, a, c.engine.size, len(c.engine.ring.Chords()))
	}
	swaps := a == Exchange && c.engine.size == 2
	if codec != nil && a != Ring && a != TwoLevel && a != Direct && (!swaps || codec.Lossy()) {
		return fmt.Errorf("%w: %v with codec %s", ErrAlgorithm, a, codec.Name())
	}
	return nil
}

// exchangePair is the largest vector that two peers exchange, in bytes, when
// nothing was measured. They send no more than round a ring, and only give up that
// the sum of one half overlaps with the sending of the other. Among more peers
// Config.SmallBytes says.
const exchangePair = 32 << 10

// auto chooses the algorithm of an all-reduce. All peers must choose the same, so it uses only
// what is alike on all: the costs too are set between the same two collectives
// everywhere. It is called with the engine's lock held.
func (c *selector) auto(bytes int, codec Codec) Algorithm {
	e, small, encoded := c.engine, c.small, codec != nil
	if e.size == 2 {
		small = exchangePair
	}
	switch {
	case e.sharesMemory(codec):
		return Shared
	case e.size == 2 && bytes <= shortBytes && !encoded:
		return Exchange // no more bytes, and one step less: whatever was measured
	case c.hierarchy != nil && c.hierarchy.far && !encoded:
		return TwoLevel // the fewest bytes and steps between sites
	case c.costs != nil && !encoded:
		return c.costs.cheapest(c.overLinks(), e.size, bytes)
	case bytes <= small && !encoded && e.hasChords():
		return Dissemination
	case bytes <= small && !encoded:
		return Exchange
	case e.size == 2 && bytes <= exchangePair && encoded && !codec.Lossy():
		return Exchange
	case c.hierarchy != nil && c.hierarchy.down != nil && bytes >= levelsBytes:
		return TwoLevel
	case e.meshed && encoded && codec.Lossy():
		return Direct
	}
	return Ring
}
