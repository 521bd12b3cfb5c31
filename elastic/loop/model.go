package loop

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/elastic/loop/array"
	"github.com/ringrun/ringrun/elastic/loop/state"
)

// ErrState reports a saved state that is damaged or does not match this program.
var ErrState = errors.New("loop: the saved state is damaged or does not match this program")

// A model holds the slices that the program has attached to a Trainer, and is the adapter.Framework
// through which the Adapter reads and writes them. There are three kinds: weights with gradients (param),
// numbers to average (average), and weights that the program's framework updates itself (learner).
type model struct {
	params []param
	index  map[string]int
	items  *adapter.Items
	means  []*average
	loss   *average // the one of means that is the loss, or nil

	learners []learner
	behind   bool // the learners' memory differs from the weights that all peers share
	unused   unusedCheck
}

func newModel() model {
	return model{index: make(map[string]int), items: adapter.NewItems("loop", ErrState, nil)}
}

// A param is a weight tensor and its gradient, in the program's memory.
type param struct {
	name              string
	shape             []int
	weights, gradient array.Array
	flat              bool       // the program has given no shape
	touched           rowset.Set // see Trainer.Touched
}

// check validates the name, the slices and the shape.
func (p *param) check() error {
	n, size := p.weights.Len(), 1
	for _, d := range p.shape {
		size *= max(d, 0)
	}
	switch {
	case len(p.name) > state.MaxName:
		return fmt.Errorf("loop: Param was called with a name of %d bytes, expected at most %d", len(p.name), state.MaxName)
	case n == 0:
		return fmt.Errorf("loop: parameter %q has no weights", p.name)
	case p.gradient.Len() != n:
		return fmt.Errorf("loop: parameter %q has %d weights, but its gradient has %d elements", p.name, n, p.gradient.Len())
	case overlap(p.weights, p.gradient):
		return fmt.Errorf("loop: parameter %q uses the same memory for its weights and its gradient", p.name)
	case len(p.shape) > adapter.MaxDims:
		return fmt.Errorf("loop: parameter %q has %d dimensions, expected at most %d", p.name, len(p.shape), adapter.MaxDims)
	case len(p.shape) > 0 && size != n:
		return fmt.Errorf("loop: parameter %q has %d weights, but its shape %v has %d elements", p.name, n, p.shape, size)
	}
	return nil
}

// overlaps reports whether two parameters share memory.
func (p *param) overlaps(q param) bool {
	return overlap(p.weights, q.weights) || overlap(p.weights, q.gradient) || overlap(p.gradient, q.weights) || overlap(p.gradient, q.gradient)
}

func overlap(a, b array.Array) bool {
	from, other := reflect.ValueOf(a.Backing()).Pointer(), reflect.ValueOf(b.Backing()).Pointer()
	return from < other+uintptr(b.Len()*b.Size()) && other < from+uintptr(a.Len()*a.Size())
}

func (m *model) attach(p param) error {
	if p.name == "" {
		p.name = fmt.Sprint("weights ", len(m.params))
	}
	if err := p.check(); err != nil {
		return err
	}
	if _, twice := m.index[p.name]; twice {
		return fmt.Errorf("loop: two parameters are named %q", p.name)
	}
	for _, other := range m.params {
		if p.overlaps(other) {
			return fmt.Errorf("loop: parameter %q shares memory with parameter %q: each needs weights and a gradient of its own", p.name, other.name)
		}
	}
	if p.flat = len(p.shape) == 0; p.flat {
		p.shape = shapeOf(p.weights.Len())
	}
	m.index[p.name] = len(m.params)
	m.params = append(m.params, p)
	return nil
}

// shapeOf returns the matrix shape closest to a square for a number of elements. The default is a matrix
// because sparsifying and low-rank codecs treat vectors as biases, and send them whole.
func shapeOf(elements int) []int {
	for rows := int(math.Sqrt(float64(elements))); rows > 1; rows-- {
		if elements%rows == 0 {
			return []int{rows, elements / rows}
		}
	}
	return []int{elements}
}

// An average is a number of the program's that is averaged like a gradient.
type average struct {
	x *float64
	*adapter.Mean
}

func (m *model) average(x *float64) error {
	if x == nil {
		return errors.New("loop: Average was called with nil")
	}
	for _, a := range m.means {
		if a.x == x {
			return errors.New("loop: Average was called twice with the same pointer")
		}
	}
	name := fmt.Sprint("average ", len(m.means))
	m.means = append(m.means, &average{x, adapter.NewMean(name, func() (float64, error) {
		v := *x
		*x = 0
		return v, nil
	})})
	return nil
}

// setMeans sets the averages to their means over all peers, for the update; zeroMeans clears them
// afterwards.
func (m *model) setMeans() {
	for _, a := range m.means {
		*a.x = a.Now()
	}
}

func (m *model) zeroMeans() {
	for _, a := range m.means {
		*a.x = 0
	}
}

func (m *model) scaleMeans(by float64) {
	for _, a := range m.means {
		if *a.x *= by; by == 0 {
			*a.x = 0
		}
	}
}

// meansWarning is the message that gradients seem to be means although MeanLoss is not set.
const meansWarning = "loop: gradients do not grow with the number of samples in a pass, so they seem to be means, not sums. " +
	"The gradients after Step are then far too small, and depend on the number of peers: use loop.Join(ctx, loop.MeanLoss()), or sum over the samples without dividing, and clip only after Step"

// adapt makes the Adapter. of and cut are for adapter.Config.
func (m *model) adapt(g adapter.Group, of *elastic.Group, cut func() bool) *adapter.Adapter {
	c := adapter.Config{Who: "loop", Bad: ErrState, Changed: changed, Cut: cut, Flat: meansWarning, Of: of, Distinct: true}
	for _, p := range m.params {
		c.Params = append(c.Params, adapter.Param{Name: p.name, Shape: slices.Clone(p.shape), Size: p.weights.Size(), Flat: p.flat})
	}
	for _, a := range m.means {
		c.Means = append(c.Means, a.Mean)
	}
	return adapter.New(g, m, c)
}

var changed = &adapter.ChangeAdvice{When: "between Ready and Step", Remedy: "To change the mean, do so after Step has returned true"}

// Weights returns the program's slice.
func (m *model) Weights(i int) (array.Array, error) { return m.params[i].weights, nil }

// Gradient returns the program's slice, which is never at home (in the Adapter's own buffer).
func (m *model) Gradient(i int) (a array.Array, home bool, err error) {
	return m.params[i].gradient, false, nil
}

// Show is not called, as no gradient is at home.
func (m *model) Show(int, int) {}

// Keep encodes the values that the program has given to Trainer.Keep.
func (m *model) Keep(e *state.Encoder) error { return m.items.Write(e) }

// Take decodes them.
func (m *model) Take(d *state.Decoder) (take func() error) {
	items := m.items.Read(d)
	return func() error {
		m.behind = true
		return items()
	}
}

// A digest describes the settings that must be equal on all peers before they can train together.
type digest struct {
	adapter.Digest
	Kept     []string `json:",omitempty"`
	MeanLoss bool     `json:",omitempty"`
}

func (m *model) digest(a *adapter.Adapter, means bool) digest {
	return digest{Digest: a.Digest(), Kept: m.items.Names(), MeanLoss: means}
}

func compare(ids []string, all [][]byte) error {
	return adapter.CompareAll("loop", ids, all, func(d, e digest, a, b string) error {
		if err := d.Compare(e.Digest, a, b); err != nil {
			return err
		}
		if !slices.Equal(d.Kept, e.Kept) {
			return fmt.Errorf("Keep was called for %q on %s but for %q on %s", d.Kept, a, e.Kept, b)
		}
		if d.MeanLoss != e.MeanLoss {
			return fmt.Errorf("the option MeanLoss is %t on %s but %t on %s", d.MeanLoss, a, e.MeanLoss, b)
		}
		return nil
	})
}

// A learner is a parameter that the framework updates itself in each pass: see Trainer.Weights. The
// model has a copy of the weights that is the same on all peers. The difference between copy and
// framework after a pass is treated as the gradient of the copy.
type learner struct {
	param  int
	access func(use func([]float32))
}

// Weights attaches weights that the program, or a framework with its own optimizer, updates in each pass.
// Step then sets them, on all peers, to the mean of all peers' results, weighted by the numbers of
// samples. With SGD, including momentum if its buffer is attached too, this equals training on all samples
// in one process. With other optimizers it is an approximation. A program that attaches only such weights
// never gets a pass without samples.
//
// access must call use with the current memory of the weights, which use reads and writes. The memory
// may differ from call to call, but its length must not.
func (t *Trainer) Weights(name string, access func(use func(weights []float32)), shape ...int) {
	var common []float32
	access(func(w []float32) { common = append(common, w...) })
	n := len(t.model.params)
	t.attach(param{name: name, shape: shape, weights: array.Array{F32: common}, gradient: array.New(4, len(common))})
	if len(t.model.params) > n {
		t.model.learners = append(t.model.learners, learner{n, access})
	}
}

// diffLearners sets the gradient of each learner to the shared copy minus the framework's weights, times
// the weight of the last pass.
func (m *model) diffLearners(count float64) error {
	m.behind = true
	for _, l := range m.learners {
		p := &m.params[l.param]
		common, away := p.weights.F32, p.gradient.F32
		err := fmt.Errorf("loop: parameter %q: the access function given to Weights did not call its argument", p.name)
		l.access(func(w []float32) {
			err = nil
			if len(w) != len(common) {
				err = fmt.Errorf("loop: parameter %q has %d weights, but had %d when it was attached", p.name, len(w), len(common))
				return
			}
			for i, x := range common {
				away[i] = x - w[i]
			}
		})
		if err != nil {
			return err
		}
		if count == 0 { // what a pass without samples has learned may be NaN
			p.gradient.Zero()
		} else if count != 1 {
			adapter.Scale(p.gradient, count)
		}
	}
	return nil
}

// applyLearned moves the shared copies by the mean change of all peers.
func (m *model) applyLearned() {
	for _, l := range m.learners {
		p := &m.params[l.param]
		for i, x := range p.gradient.F32 {
			p.weights.F32[i] -= x
		}
	}
}

// publish writes the shared copies to the framework.
func (m *model) publish() {
	for _, l := range m.learners {
		l.access(func(w []float32) { copy(w, m.params[l.param].weights.F32) })
	}
	m.behind = false
}

func (m *model) catchUp() {
	if m.behind {
		m.publish()
	}
}

// learns reports whether the framework changes a parameter itself.
func (m *model) learns(param int) bool {
	return slices.ContainsFunc(m.learners, func(l learner) bool { return l.param == param })
}

// learnsAll reports whether the framework changes all parameters itself.
func (m *model) learnsAll() bool { return len(m.learners) == len(m.params) }

// An unusedCheck detects, in the first passes, a loop that uses other slices than it gave to Param, as
// after an append. Such a loop would run without error, but learn nothing from the other peers. It only
// warns: a game may have no reward for a long time, and a layer may be frozen.
type unusedCheck struct {
	passes int      // that had samples
	filled []bool   // by parameter: its gradient has not always been zero
	began  []uint64 // hashes of the weights before the first pass
}

const watchedPasses = 20

// observe is called after a pass, and returns a warning or "".
func (u *unusedCheck) observe(m *model) string {
	if u.passes++; u.passes > watchedPasses {
		return ""
	}
	if u.passes == 1 {
		u.filled, u.began = make([]bool, len(m.params)), make([]uint64, len(m.params))
	}
	for i, p := range m.params {
		u.filled[i] = u.filled[i] || m.learns(i) || !zero(p.gradient)
		switch {
		case u.passes == 1:
			u.began[i] = hash(p.weights)
		case u.passes < watchedPasses:
		case !u.filled[i]:
			return fmt.Sprintf("loop: the gradient of %q is still zero after %d passes: does the loop write to the slice that Param was given?", p.name, watchedPasses)
		case !m.learns(i) && u.began[i] == hash(p.weights):
			return fmt.Sprintf("loop: %q has not changed in %d passes: does the loop change the slice that Param was given?", p.name, watchedPasses)
		}
	}
	return ""
}

func hash(a array.Array) uint64 {
	if a.F64 != nil {
		return allreduce.Of(a.F64).Hash()
	}
	return allreduce.Of(a.F32).Hash()
}

func zero(a array.Array) bool {
	return !slices.ContainsFunc(a.F32, func(x float32) bool { return x != 0 }) &&
		!slices.ContainsFunc(a.F64, func(x float64) bool { return x != 0 })
}
