package allreduce

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/allreduce/internal/cut"
)

// The choice of an all-reduce algorithm. Unless the caller names one, selector.auto chooses by the
// vector's size, the codec, the links that the ring has, and the costs measured by Tune.
// Ring is in ringflow.go, Shared in board.go, and the others are in the files algorithm_….
//
// TwoLevel adds in another order than the rest, so no measured cost decides for or against it. It is used
//
//   - from levelsBytes on, if there are several hosts and one of them has several peers;
//   - between sites that are far apart, for every vector without a codec, unless two peers exchange a short one.
//
// Otherwise the first rule that applies decides. Without a codec:
//
//   - peers that all share memory use Shared;
//   - two peers use Exchange for a vector of up to shortBytes;
//   - after Tune, the algorithm with the shortest predicted time wins; before it, the size decides.
//
// With a codec:
//
//   - two peers use Exchange for a vector of up to exchangePair bytes, if the codec is lossless;
//   - a lossy codec uses Direct if the ring has a mesh;
//   - everything else uses Ring.
//
// So the bits of a result depend on the inputs by rank, the host or site of each rank, and the codec. With a lossy
// codec they also depend on whether the ring has a mesh. They do not depend on timing, lanes, frame size or transport.
// With a codec, all peers need builds whose encoders agree.

// Algorithm identifies an all-reduce algorithm. All except TwoLevel give bitwise equal
// results, unless the codec is lossy.
type Algorithm uint8

const (
	// Auto selects TwoLevel by the size of the vector; see Comm.ByHosts. Among the other
	// algorithms it selects the one that is expected to be fastest; see Comm.Tune.
	Auto Algorithm = iota
	// Ring cuts the vector into one chunk for each peer; see ringflow.go.
	Ring
	// Exchange passes the whole vector of every peer round the ring; see algorithm_exchange.go.
	Exchange
	// Dissemination is Exchange over chords, the links to the peers 2, 4, 8, … ranks ahead;
	// see algorithm_exchange.go. It needs ring.Config.Chords and at least three peers.
	Dissemination
	// Shared reads the other peers' vectors from shared memory; see board.go. It needs all
	// peers on one host. Auto then selects it for every vector without a codec.
	Shared
	// TwoLevel reduces within each host first; see algorithm_hierarchy.go. It needs
	// Comm.ByHosts, and is the only algorithm whose result may differ from Ring's.
	TwoLevel
	// Direct sends each chunk straight to the peer that sums it; see algorithm_direct.go. It
	// needs at least three peers and links between all of them (ring.Config.Mesh). Auto then
	// selects it for lossy codecs: it rounds each contribution once and the sum once, while
	// in Ring every peer rounds the partial sum.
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
	return 0, fmt.Errorf("%w: %q; the algorithms are %q", ErrAlgorithm, name, algorithmNames)
}

// ErrAlgorithm reports an algorithm that the ring, or the codec, does not allow.
var ErrAlgorithm = errors.New("allreduce: algorithm not available")

// An algorithm implements an Algorithm over the lanes of a ring. Each is a row of algorithms.
type algorithm interface {
	steps(n int) float64   // number of steps among n peers
	vectors(n int) float64 // traffic of one peer, as a multiple of the vector's size
	uses(a *allReduce, l *lane) bool
	flow(a *allReduce, l *lane) flow // on a lane that it uses; called with the engine's lock held
}

var algorithms = [...]algorithm{
	Ring: byRing{}, Exchange: byExchange{}, Dissemination: byChords{}, Shared: byRing{}, TwoLevel: byHosts{}, Direct: byOwners{},
}

// setAlgorithm forces an algorithm, and puts it into the header so that peers must agree on it.
func (a *allReduce) setAlgorithm(how Algorithm) error {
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

// sendsWhole reports whether peers send whole vectors, which every peer then reduces itself.
func (a Algorithm) sendsWhole() bool { return a == Exchange || a == Dissemination }

// AllReduceBy is AllReduce with an algorithm of the caller's choice, which must be
// the same on all peers.
func (c *Comm) AllReduceBy(ctx context.Context, a Algorithm, x Vector, op Op) error {
	if err := checkOp("all-reduce", x, op); err != nil {
		return err
	}
	w := c.allReduce(x, op)
	if a != Auto && c.size > 1 {
		if err := w.setAlgorithm(a); err != nil {
			return err
		}
	}
	return c.run(ctx, w)
}

// Choice returns the algorithm that AllReduce would use for x.
func (c *Comm) Choice(x Vector) Algorithm {
	if c.size == 1 {
		return Auto
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.auto(len(x.Bytes()), c.codecFor(x.typ))
}

// Packs reports whether AllReduce compresses a vector of this size with Config.Pack between
// hosts or sites, given that the vector has no codec.
func (c *Comm) Packs(bytes int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.hierarchy != nil && c.auto(bytes, nil) == TwoLevel && c.hierarchy.codec(nil, bytes) != nil
}

// A selector is the part of the engine that chooses the fastest algorithm.
type selector struct {
	engine    *engine
	small     int        // Config.SmallBytes, -1 if that is 0
	costs     *Costs     // nil: choose by size alone; guarded by the engine's lock, as is hierarchy
	hierarchy *hierarchy // for TwoLevel; nil unless ByHosts or BySites has made one
}

func newSelector(e *engine, small int) selector {
	if small <= 0 {
		small = -1 // not even empty vectors
	}
	return selector{engine: e, small: small}
}

// Algorithms returns the algorithms that the ring allows, Ring first; none in a ring of
// one. A vector that a codec encodes can use only Ring, TwoLevel and Direct, and Exchange
// if there are two peers and the codec is lossless.
func (c *selector) Algorithms() []Algorithm {
	e := c.engine
	if e.size == 1 {
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	all := c.timed()
	if e.sharesMemory(nil) {
		all = append(all, Shared)
	}
	if c.hierarchy != nil {
		all = append(all, TwoLevel)
	}
	if e.meshed {
		all = append(all, Direct)
	}
	return all
}

// timed returns the algorithms among which the costs choose. All of them give the same bits.
func (c *selector) timed() []Algorithm {
	all := []Algorithm{Ring, Exchange}
	if c.engine.hasChords() {
		all = append(all, Dissemination)
	}
	return all
}

// allows returns an error if the ring or the codec rules out an algorithm.
func (c *selector) allows(a Algorithm, codec Codec) error {
	if !slices.Contains(c.Algorithms(), a) {
		return fmt.Errorf("%w: %v cannot run among %d peers with %d chords", ErrAlgorithm, a, c.engine.size, len(c.engine.ring.Chords()))
	}
	swaps := a == Exchange && c.engine.size == 2
	if codec != nil && a != Ring && a != TwoLevel && a != Direct && (!swaps || codec.Lossy()) {
		return fmt.Errorf("%w: %v cannot be used with codec %s", ErrAlgorithm, a, codec.Name())
	}
	return nil
}

// exchangePair is the largest vector, in bytes, for which two peers use Exchange before
// Tune has run. They send no more than with Ring, and only lose the overlap of summing
// one half with sending the other. For more peers the limit is Config.SmallBytes.
const exchangePair = 32 << 10

// auto chooses the algorithm of an all-reduce. All peers must make the same choice, so it uses
// only inputs that are equal on all; Tune sets the costs between the same two collectives on
// every peer. It is called with the engine's lock held.
func (c *selector) auto(bytes int, codec Codec) Algorithm {
	e, small, encoded := c.engine, c.small, codec != nil
	if e.size == 2 {
		small = exchangePair
	}
	switch {
	case e.sharesMemory(codec):
		return Shared
	case e.size == 2 && bytes <= shortBytes && !encoded:
		return Exchange // same bytes and one step fewer, whatever Tune has measured
	case c.hierarchy != nil && c.hierarchy.far && !encoded:
		return TwoLevel // the fewest bytes and steps between sites
	case c.hierarchy != nil && c.hierarchy.down != nil && bytes >= levelsBytes:
		return TwoLevel // the fewest bytes between hosts
	case c.costs != nil && !encoded:
		return c.costs.cheapest(c.timed(), e.size, bytes)
	case bytes <= small && !encoded && e.hasChords():
		return Dissemination
	case bytes <= small && !encoded:
		return Exchange
	case e.size == 2 && bytes <= exchangePair && encoded && !codec.Lossy():
		return Exchange
	case e.meshed && encoded && codec.Lossy():
		return Direct
	}
	return Ring
}
