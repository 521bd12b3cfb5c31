package batches

import (
	"bytes"
	"math"
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/local"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
)

// outerState has the outer optimizer, which combines the weights of the peers after a round of local steps.
type outerState struct {
	// optimizer is nil before the first pass. It serves weights, whose gradients have this layout.
	optimizer *local.Outer
	weights   []*variable
	layout    uint64
	// areNamed is set if the program has passed these to VM.
	areNamed bool
	// call is the last one in which a pass has used it.
	call int

	// loaded is what an installed state has for it, until the next pass shows the weights.
	loaded savedOuter
}

// A savedOuter is the outer optimizer in a state. Layout is 0 in version 1.
type savedOuter struct {
	Layout  uint64 `json:"layout,omitempty"`
	encoded pieces
}

func (o *outerState) capture() (savedOuter, error) {
	if o.optimizer == nil {
		return o.loaded, nil
	}

	var b bytes.Buffer
	err := o.optimizer.Save(&b)
	return savedOuter{Layout: o.layout, encoded: pieces{b.Bytes()}}, err
}

func (o *outerState) install(saved savedOuter) {
	o.loaded = saved
	o.optimizer = nil
}

// rebase is called between rounds, if the weights may have changed since the last one.
func (o *outerState) rebase() {
	if o.optimizer != nil {
		o.optimizer.Rebase()
	}
}

// unload is called on all peers when some may have installed a state. The others so begin their round in the same way.
func (o *outerState) unload() error {
	saved, err := o.capture()
	o.install(saved)
	return err
}

// cover is called before each pass of a local step. It makes the optimizer that of the machine's weights.
func (o *outerState) cover(r *Ring, m *machine) error {
	if o.optimizer != nil && slices.Equal(o.weights, m.weights) {
		o.call = r.calls
		return nil
	}
	if o.optimizer != nil && o.call == r.calls {
		return refuse("-local needs the same weights in all passes of a loop over Batches (%s): compute all gradients in one graph, or run this program without -local", r.call.site)
	}

	var tensors []local.Tensor
	var layout uint64
	for _, v := range m.weights {
		if floatsOf(v.value()).Len() == 0 {
			return refuse("-local needs weights of float32 or float64 that lie together in memory, unlike %s: clone it first", v.Key)
		}
		tensors = append(tensors, local.Tensor{Name: v.name, Shape: v.shape, Weights: func() allreduce.Vector { return vectorOf(floatsOf(v.value())) }})
		layout = mix(layout, xxh3.HashString(v.Key))
	}
	optimizer, err := local.NewOuter(r.group, tensors)
	if err != nil {
		return refusal{err}
	}
	optimizer.SetGroup(r.group)
	optimizer.SetBound(r.sums.bound)
	optimizer.SetSummer(elastic.NewSummer(r.group), nil)

	// The state may be of a loop that has trained other weights.
	saved := o.loaded
	if saved.Layout != 0 && saved.Layout != layout {
		saved.encoded = nil
	}
	if err := optimizer.Load(saved.encoded.reader(), func() error { return nil }); err != nil {
		return refusal{err}
	}
	*o = outerState{optimizer: optimizer, weights: m.weights, layout: layout, areNamed: m.hasNamedWeights, call: r.calls}
	return nil
}

// combine ends a round. loss is its mean over the peers, or NaN.
func (o *outerState) combine(r *Ring, turn elastic.Turn, w elastic.Weights, loss float64) error {
	if o.optimizer == nil || o.call != r.calls { // the round has only created the weights
		return nil
	}

	// The mean must not be written into a slice of the program's data.
	for _, v := range o.weights {
		if !o.areNamed && v.Binding == newTensorInSteps {
			return refuse("-local cannot tell whether %s is a weight or an input, since it has a gradient and gets a new tensor in each step: pass the weights to Ring.VM", v.Key)
		}
	}
	if turn.IsRepeated {
		return o.average(ringOf{ring: r, comm: turn.Comm}, w.Mine)
	}

	// The momentum must not move a weight that the program has ceased to train.
	hasMoved := make([]float64, len(o.weights))
	for i := range o.weights {
		if !bytes.Equal(o.own(i).Bytes(), o.optimizer.Anchor(i).Bytes()) {
			hasMoved[i] = 1
		}
	}
	err := r.lockstep.Reduce(r.ctx, true, func(comm *allreduce.Comm) error {
		if err := turn.Comm.AllReduce(r.ctx, allreduce.Of(hasMoved), allreduce.Max); err != nil {
			return err
		}
		return o.optimizer.Reduce(r.ctx, comm, w)
	})
	if err != nil {
		return err
	}

	resting := map[int]array.Array{}
	for i, moved := range hasMoved {
		if moved == 0 {
			resting[i] = cloneArray(o.own(i))
		}
	}
	if !math.IsNaN(loss) {
		o.optimizer.SetLoss(loss)
	}
	o.optimizer.Apply()
	for i, value := range resting {
		o.own(i).CopyFrom(value)
	}
	if len(resting) > 0 {
		o.rebase()
	}
	return nil
}

// average is combine after a broken ring. The plain mean needs nothing that the peers must have agreed on before.
func (o *outerState) average(peers ringOf, weight float64) error {
	means := make([]array.Array, len(o.weights))
	for i := range means {
		means[i] = cloneArray(o.own(i))
		adapter.Scale(means[i], weight)
		if err := peers.Sum(means[i]); err != nil {
			return err
		}
	}

	for i, mean := range means {
		o.own(i).CopyFrom(mean)
	}
	o.rebase()
	return nil
}

func (o *outerState) own(i int) array.Array { return floatsOf(o.weights[i].value()) }

// withAgreedModel calls f while the weights have the values from the start of the round.
func (o *outerState) withAgreedModel(f func() error) error {
	for i := 0; o.optimizer != nil && i < len(o.weights); i++ {
		own := o.own(i)
		defer own.CopyFrom(cloneArray(own))
		copy(own.Bytes(), o.optimizer.Anchor(i).Bytes())
	}
	return f()
}
