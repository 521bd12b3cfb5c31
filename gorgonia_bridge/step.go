package bridge

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/local"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/native"
	ours "github.com/ringrun/ringrun/gorgonia_bridge/solver"
	"gorgonia.org/gorgonia"
)

// Solver wraps a solver of Gorgonia: Step on the last pass of a step averages
// the gradients of all peers and then calls the inner Step; on the passes before
// it only lets the gradients add up. Step must be given exactly the attached
// parameters, in their order.
//
// Gorgonia's Vanilla, Momentum, RMSProp, Adam and AdaGrad solvers are computed by
// package solver, in their place and to their results; see solver.StepperOf.
//
// What the inner solver keeps between steps is part of the state that newcomers
// get. So it must be one of Gorgonia's own, or an elastic.State as those of
// package solver are; any other makes Step fail. If it is a fmt.Stringer, then
// peers of whose solvers the strings differ cannot train together. From a checkpoint
// they go on if the part before the first parenthesis is the same: what follows are
// options, which may change.
//
// After Join it waits for the peers to start with, and all get the parameters of
// one of them; Step returns the error if that fails.
func (b *Bridge) Solver(s gorgonia.Solver) gorgonia.Solver {
	if b.inner.solver != nil {
		return &solver{b: b, err: errors.New("bridge: a second solver on the same parameters: " + perNet)}
	}
	b.inner = newInner(s)
	b.describe()
	err := b.inner.err
	if err == nil && b.together != nil {
		err = b.together()
	}
	return &solver{b: b, err: err}
}

type solver struct {
	b   *Bridge
	err error
}

// Step is one pass of this peer, and on the last one the step of all peers.
//
// Gorgonia's Solver has no context; the one given to elastic.Run ends it.
func (s *solver) Step(model []gorgonia.ValueGrad) error {
	if s.err != nil {
		return s.err
	}
	b := s.b
	if err := b.model.check(model); err != nil {
		return err
	}
	return b.pass(b.inner.zeroes, func() error {
		if b.adjust != nil {
			if err := b.adjust(); err != nil {
				return err
			}
		}
		if _, fast := b.inner.stepper.(ours.Stepper); !fast {
			return b.inner.stepper.Step(model)
		}
		return b.adapter.NearPass(func() error { return b.inner.stepper.Step(model) })
	})
}

// Adjust lets change see and change the gradients in every step, when that of each
// parameter is the mean over all peers and the solver has not used it yet. It is
// the place for what a loop does between RunAll and Step: limits, factors, norms to
// look at. It must do the same on all peers.
func (b *Bridge) Adjust(change func() error) { b.adjust = change }

// Step is for loops that update their parameters themselves: it is a wrapped
// solver's Step with update in place of the inner one's. When update is called,
// the gradient of every parameter is the mean over all peers; afterwards it is
// zero. What update keeps between steps newcomers do not get.
func (b *Bridge) Step(update func() error) error { return b.pass(false, update) }

// pass takes in the pass just run. After the last one of a step update uses the means, which
// it zeroes or not.
func (b *Bridge) pass(zeroes bool, update func() error) error {
	if err := b.apart(); err != nil {
		return err
	}
	if err := b.check(); err != nil {
		return err
	}
	defer func() {
		b.norms.endPass()
		if b.adapter.Between() {
			b.gradients.rebind()
		}
	}()
	return b.adapter.Pass(zeroes, func() error {
		b.hook.stepping = true
		defer func() { b.hook.stepping = false }()
		return update()
	})
}

// check reports what makes the pass just run worthless.
func (b *Bridge) check() error {
	if err := b.hook.check(); err != nil {
		return err
	}
	return b.gradients.check()
}

// NoSync runs a pass of which the gradients are added to those of the passes that
// follow until Step; nothing is sent. Under Shards it is not needed.
func (b *Bridge) NoSync(run func() error) error {
	if len(b.norms.ops) > 0 {
		return ErrPasses
	}
	return b.adapter.Sum(func() error {
		if err := run(); err != nil {
			return err
		}
		return b.check()
	})
}

// Local is Solver for peers that take so many steps of their own, each with its own
// gradients and what its own solver keeps, and then tell each other what they have learned:
// see package local. So does Solver, with the usual options, if the launcher says so
// (ringrun -local) or elastic.Samples does; what they say counts more than every.
func (b *Bridge) Local(s gorgonia.Solver, every int, opts ...local.Option) gorgonia.Solver {
	if err := b.adapter.SetLocal(every, opts...); err != nil {
		return &solver{b: b, err: err}
	}
	return b.Solver(s)
}

var errSyncedRounds = errors.New("bridge: SyncBatchNorm needs all peers in every pass, and with local steps each goes its own way: use gorgonia.BatchNorm and KeepNorms, or no local steps")

// apart reports why peers cannot take local steps, if they are to.
func (b *Bridge) apart() error {
	if g, ok := b.group.(interface{ Local() int }); ok && len(b.norms.ops) > 0 && g.Local() > 1 {
		return errSyncedRounds
	}
	return nil
}

// Forget drops the gradients of the passes since the last Step. It is for loops
// that go on after an error of RunAll; the machine must be Reset, too.
func (b *Bridge) Forget() {
	b.hook.Lock()
	defer b.hook.Unlock()
	b.adapter.Forget()
	b.norms.endPass()
}

// Passes returns how many full passes, over all peers, went into the steps that
// this peer has committed. Times the rows of a pass it is the number of samples.
func (b *Bridge) Passes() float64 { return b.adapter.Passes() }

// Stats says how well communication was hidden behind the computation, on this
// peer, since it began.
type Stats adapter.Stats

// Hidden returns for how long buckets were on their way during passes.
func (s Stats) Hidden() time.Duration { return adapter.Stats(s).Hidden() }

// String returns one line.
func (s Stats) String() string { return adapter.Stats(s).String() }

// Stats returns what has been counted so far.
func (b *Bridge) Stats() Stats {
	s := Stats(b.adapter.Stats())
	s.Hint = b.hook.hint()
	return s
}

// An inner solver is the one that the program has given to Solver, and what is known of
// it.
type inner struct {
	solver  gorgonia.Solver // nil before
	stepper gorgonia.Solver // makes its steps
	err     error           // why it cannot be used
	zeroes  bool            // it zeroes the gradients that it has used

	native *native.Solver // one of Gorgonia's from inside; nil: it saves itself what it keeps
	told   []string       // the options that it had when it was wrapped
	tuning tuning
}

func newInner(s gorgonia.Solver) inner {
	in := inner{solver: s, stepper: s, zeroes: true} // as Gorgonia's do
	if _, own := s.(elastic.State); own {
		_, in.zeroes = s.(*ours.Solver)
	} else if n, err := native.Open(s); err != nil {
		in.err = fmt.Errorf("bridge: %w", err)
	} else {
		in.native, in.told, in.tuning = n, toldBy(n.Numbers()), tuningOf(n)
	}
	if fast := ours.StepperOf(s); fast != nil {
		in.stepper = fast
	}
	return in
}

// state returns the solver if it saves itself what it keeps, or nil.
func (in *inner) state() elastic.State {
	s, _ := in.solver.(elastic.State)
	return s
}

// name returns what is compared between peers.
func (in *inner) name() string {
	if s, ok := in.solver.(fmt.Stringer); ok && in.state() != nil {
		return s.String()
	}
	return in.typeName()
}

// typeName returns "" for no solver.
func (in *inner) typeName() string {
	if in.solver == nil {
		return ""
	}
	return fmt.Sprintf("%T", in.solver)
}

// setOptions gives one of Gorgonia's its own options again, but for those that both
// programs were started with alike: what became of them since is the loop's doing,
// which goes on.
func (in *inner) setOptions(mine, saved []native.Number, then []string) {
	numbers := slices.Clone(saved)
	for _, told := range in.told {
		at := slices.IndexFunc(numbers, func(n native.Number) bool { return strings.HasPrefix(told, n.Name+" ") })
		if !slices.Contains(then, told) {
			numbers[at] = mine[at]
		}
	}
	in.native.SetNumbers(numbers)
	in.tuning.resumed = in.tuning.rate()
}

// toldBy returns the options among the numbers of a solver of Gorgonia, each as
// "eta 0.001".
func toldBy(numbers []native.Number) []string {
	out := []string{}
	for _, n := range numbers {
		if n.Name != "iter" { // counts its steps
			out = append(out, n.String())
		}
	}
	return out
}

// modes are the flags of a graph's ops that act differently when the graph is
// not trained, such as dropout and batch norm. Gorgonia keeps them in the ops,
// which all machines on a graph share.
type modes []mode

type mode struct {
	op       string
	training reflect.Value
}

// modesOf finds those of the parameters' graphs.
func modesOf(params []param) modes {
	var all modes
	for _, g := range graphsOf(params) {
		for _, n := range g.AllNodes() {
			if op, ok := n.Op().(gorgonia.TrainModeOp); ok {
				all = all.with(op)
			}
		}
	}
	return all
}

func (m modes) with(op gorgonia.TrainModeOp) modes {
	v := reflect.Indirect(reflect.ValueOf(op))
	if v.Kind() != reflect.Struct {
		return m
	}
	for _, name := range []string{"training", "isTraining"} {
		if f := v.FieldByName(name); f.IsValid() && f.Kind() == reflect.Bool {
			return append(m, mode{fmt.Sprintf("%T", op), f})
		}
	}
	return m
}

// check reports an op that is not training, because another machine was made on
// the graph to evaluate it.
func (m modes) check() error {
	for _, mode := range m {
		if !mode.training.Bool() {
			return fmt.Errorf("bridge: %s is not training any more: a machine with gorgonia.EvalMode was made on the same graph, and they share their ops; build another graph to evaluate", mode.op)
		}
	}
	return nil
}

// graphsOf returns the graphs of the parameters, each once.
func graphsOf(params []param) []*gorgonia.ExprGraph {
	var all []*gorgonia.ExprGraph
	for _, p := range params {
		if g := p.node.Graph(); !slices.Contains(all, g) {
			all = append(all, g)
		}
	}
	return all
}

// Pruned is an option for gorgonia.NewTapeMachine that computes the gradients of
// params, what gorgonia.Read asks for and the outputs, and leaves out the rest.
// A machine without it computes all that is in the graph, except that the option VM
// leaves out gradients that have no name. Reads are to be made before.
func Pruned(g *gorgonia.ExprGraph, params gorgonia.Nodes, outputs ...*gorgonia.Node) (gorgonia.VMOpt, error) {
	var wanted gorgonia.Nodes
	for _, p := range params {
		d := p.Deriv()
		if d == nil {
			return nil, fmt.Errorf("bridge: parameter %q has no gradient: Pruned comes after gorgonia.Grad", p.Name())
		}
		wanted = append(wanted, d)
	}
	wanted = append(wanted, outputs...)
	for _, n := range g.AllNodes() {
		if isRead(n) {
			wanted = append(wanted, n)
		}
	}
	inputs := g.ExactSubgraphRoots(wanted...).Inputs()
	program, registers, err := gorgonia.CompileFunction(g, inputs, wanted)
	if err != nil {
		return nil, fmt.Errorf("bridge: compile the graph: %w", err)
	}
	return gorgonia.WithPrecompiled(program, registers), nil
}

// isRead reports whether a node is that of gorgonia.Read, which has no exported
// type.
func isRead(n *gorgonia.Node) bool {
	return n.Op() != nil && fmt.Sprintf("%T", n.Op()) == "gorgonia.readOp"
}
