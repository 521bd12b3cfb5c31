package batches

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/elastic/loop/state"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/divide"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/netpoll"
)

// gradientSums are what sends the gradients of divided passes. Machines with the same weights share a gradientSum, so that a
// program may build a graph for each batch.
type gradientSums struct {
	// all has the one that was used last at its end.
	all []*gradientSum
	// bound watches the gradients of all of them for outliers.
	bound *elastic.Bound
}

// maxSums limits the memory for a program that trains one model after another.
const maxSums = 4

// kind describes the collectives of a divided pass.
func (m *machine) kind() uint64 {
	if m.layout == 0 {
		m.layout = layoutOf(m.Plan().Gradients)
	}
	return mix(m.layout, uint64(m.Plan().Rows))
}

func layoutOf(gradients []divide.Gradient) uint64 {
	hash := xxh3.New()
	for _, gradient := range gradients {
		fmt.Fprint(hash, gradient.Name, gradient.Shape, gradient.Size)
	}
	return hash.Sum64()
}

// of returns the sum for the gradients of a machine's part.
func (gs *gradientSums) of(r *Ring, m *machine, part *divide.Part) *gradientSum {
	if m.summed.part != part {
		m.summed.part, m.summed.layout = part, layoutOf(part.Summed())
	}

	var sum *gradientSum
	if at := slices.IndexFunc(gs.all, func(s *gradientSum) bool { return s.layout == m.summed.layout }); at >= 0 {
		sum = gs.all[at]
		gs.all = slices.Delete(gs.all, at, at+1)
	} else {
		sum = newGradientSum(r, part.Summed())
	}

	if len(gs.all) == maxSums {
		gs.all[0].release()
		gs.all = slices.Delete(gs.all, 0, 1)
	}
	gs.all = append(gs.all, sum)
	return sum
}

func (gs *gradientSums) release() {
	for _, sum := range gs.all {
		sum.release()
	}
	gs.all = nil
}

// A gradientSum connects passes with an Adapter, which sends their gradients in buckets while they run. It is that Adapter's
// Framework, and the divide.Sink of the passes.
type gradientSum struct {
	ring    *Ring
	layout  uint64
	adapter *adapter.Adapter
	// homes has the Adapter's two buffers for each gradient, and sides the one that has its sum.
	homes [][2]array.Array
	sides []int

	// These belong to the pass in progress.
	pass      *pass
	usesCodec bool
	votes     []float64
	notFinite string
}

func newGradientSum(r *Ring, gradients []divide.Gradient) *gradientSum {
	s := &gradientSum{ring: r, layout: layoutOf(gradients), sides: make([]int, len(gradients))}

	var params []adapter.Param
	var order []int
	for i, gradient := range gradients {
		params = append(params, adapter.Param{Name: cmp.Or(gradient.Name, fmt.Sprint("of shape ", gradient.Shape)), Shape: gradient.Shape, Size: gradient.Size})
		order = append(order, i)
	}
	s.adapter = adapter.New(sumGroup{s}, s, adapter.Config{
		Who: "bridge", Bad: graph.ErrState, Params: params, Buckets: r.buckets, Largest: graph.Largest, Of: r.group, Bound: r.sums.bound,
	})
	s.adapter.Arrange(order)

	for i := range gradients {
		s.homes = append(s.homes, s.adapter.Homes(i))
	}
	return s
}

func (s *gradientSum) release() {
	s.adapter.Abandon()
	s.adapter.Leave(true)
}

// compute makes the first attempt at a pass.
func (s *gradientSum) compute(p *pass) (err error) {
	r := s.ring
	s.pass, s.notFinite = p, ""
	s.usesCodec = s.mayUseCodec()
	for i := range s.sides {
		s.sides[i] = s.adapter.Side()
	}
	defer func() {
		netpoll.Stop()
		if err != nil {
			s.adapter.Abandon()
			s.adapter.Forget()
		}
		s.pass = nil
	}()

	peers, err := r.links.ringFor(r, p.machine.Plan(), p.part)
	if err != nil {
		return err
	}
	if err := p.compute(peers, s); err != nil {
		p.turn.Comm.Abort(err) // so that the buckets that have been started end
		return err
	}
	return s.adapter.Pass(true, s.deliver)
}

// mayUseCodec is false if the codec keeps residuals, and has those of other gradients.
func (s *gradientSum) mayUseCodec() bool {
	r := s.ring
	if !r.group.Choice().Carries() {
		return true
	}

	if r.state.Compressed == 0 {
		r.state.Compressed = s.layout
	}
	if r.state.Compressed != s.layout {
		r.announce(fmt.Sprintf("-codec %s keeps residuals, so it compresses only the gradients of the weights that were trained first", r.config.Codec))
	}
	return r.state.Compressed == s.layout
}

// deliver is called when the sums have arrived.
func (s *gradientSum) deliver() error {
	p := s.pass
	if err := p.step.judge(p.turn, p, s.votes[:ballotLength]); err != nil {
		return err
	}
	if err := p.part.Collect(ringOf{ring: s.ring, comm: p.turn.Comm}); err != nil {
		return err
	}

	sum := func(i int) array.Array { return s.homes[i][s.sides[i]] }
	if err := p.part.Deliver(s.votes[ballotLength:], sum); err != nil {
		return passError{err}
	}

	// The Adapter has seen neither the gradients of scalars, nor those from factors, nor what has accumulated before.
	if s.notFinite == "" && (s.ring.isSuspect || len(p.machine.weightNodes) != len(s.homes)) {
		return p.step.guardAgainst(p.machine.notFinite())
	}
	return p.step.guardWith(s.notFinite)
}

func (s *gradientSum) Home(i int) array.Array { return s.adapter.Home(i) }
func (s *gradientSum) Ready(i int)            { s.adapter.Ready(i) }

func (s *gradientSum) Gradient(i int) (a array.Array, home bool, err error) {
	return s.adapter.Home(i), true, nil
}

func (s *gradientSum) Show(i, side int)       { s.sides[i] = side }
func (s *gradientSum) GuardUpdate(why string) { s.notFinite = why }

// Votes sends the small results of the pass along with the gradients, and what the peers compare.
func (s *gradientSum) Votes() []float64 {
	p := s.pass
	s.votes = append(append(s.votes[:0], p.step.ballot(p)...), p.part.Numbers()...)
	return s.votes
}

func (s *gradientSum) Counted(sums []float64) { copy(s.votes, sums) }

// The program updates the weights itself, so the Adapter needs none of these.

var errOwnUpdates = errors.New("bridge: the Adapter of a Ring has no weights and no solver")

func (s *gradientSum) Weights(int) (array.Array, error) { return array.Array{}, errOwnUpdates }
func (s *gradientSum) Keep(*state.Encoder) error        { return errOwnUpdates }
func (s *gradientSum) Take(*state.Decoder) func() error { return func() error { return errOwnUpdates } }

// A sumGroup is the adapter.Group of a gradientSum. What the Adapter takes for a step is one attempt at a pass.
type sumGroup struct{ *gradientSum }

func (g sumGroup) Alloc(bytes int) []byte { return g.ring.group.Alloc(bytes) }
func (g sumGroup) Free(memory []byte)     { g.ring.group.Free(memory) }
func (g sumGroup) Warn(text string)       { g.ring.group.Warn(text) }
func (g sumGroup) Steps() uint64          { return g.ring.group.Steps() }
func (g sumGroup) Accumulating() bool     { return false }

func (g sumGroup) Choice() *compress.Choice {
	if !g.usesCodec {
		return nil
	}
	return g.ring.group.Choice()
}

func (g sumGroup) Method() compress.Method {
	if !g.usesCodec {
		return nil
	}
	return g.ring.group.Method()
}

// weights makes the Adapter's mean a sum, since each peer has computed its term of the gradient of the whole batch.
func (g sumGroup) weights() elastic.Weights {
	s := g.pass.step
	return elastic.Weights{Mine: g.pass.part.Fraction(), Total: 1, Whole: g.ring.lockstep.Whole(s.batch == s.call.batches-1)}
}

// Early is called when the first gradient of a pass is ready. The rest of that pass must leave time for sending.
func (g sumGroup) Early() (*allreduce.Comm, elastic.Weights, bool) {
	comm := g.ring.lockstep.Early(g.usesCodec)
	if comm != nil && !comm.AtOnce() {
		netpoll.Start()
	}
	return comm, g.weights(), comm != nil
}

func (g sumGroup) Commit(_ context.Context, reduce func(*allreduce.Comm, elastic.Weights) error, apply func() error) (bool, error) {
	weights := g.weights()
	err := g.ring.lockstep.Reduce(g.ring.ctx, g.usesCodec, func(comm *allreduce.Comm) error { return reduce(comm, weights) })
	if err == nil {
		err = apply()
	}
	return err == nil, err
}
