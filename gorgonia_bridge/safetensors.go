package bridge

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/membership"
)

// WriteSafetensors writes the parameters, and the statistics of KeepNorms, into a file that
// PyTorch, JAX and others read. It has the names that they have in the graph, unless options
// say otherwise, and beside them the steps made, the version of this module, and what Order
// adds. The file appears whole or not at all.
//
// All peers may call it, after the same step, and rank 0 writes. At the end of the run the next
// peer takes over if that one dies: see elastic.Group.Save. A peer that was drained does not write,
// since its parameters are not the final ones.
func (b *Bridge) WriteSafetensors(path string, opts ...weights.Option) error {
	write := func() error { return b.writeSafetensors(path, opts) }
	switch g := coreOf(b.group); {
	case g == nil:
		return write()
	case g.Complete() || g.Drained():
		return g.Save(context.Background(), write) // it ends with the run
	case g.Rank() > 0:
		return nil
	}
	return write()
}

func (b *Bridge) writeSafetensors(path string, opts []weights.Option) error {
	all, err := b.weights()
	if err != nil {
		return err
	}
	notes := []weights.Option{weights.Note("version", membership.Version())}
	if g := coreOf(b.group); g != nil {
		notes = append(notes, weights.Note("steps", fmt.Sprint(g.OwnSteps())))
	}
	return weights.Write(path, all, append(notes, opts...)...)
}

// Order lets WriteSafetensors note which samples were learned in which order: a hash that is
// equal for runs that walk through as many samples with the same seed.
func Order(s elastic.Samples) weights.Option {
	b, err := json.Marshal(elastic.Samples{Count: s.Count, Seed: s.Seed})
	if err != nil {
		panic(fmt.Sprintf("bridge: samples %+v: %v", s, err)) // numbers
	}
	return weights.Note("order", fmt.Sprintf("%x", sha256.Sum256(b)))
}

var errReadLate = errors.New("bridge: ReadSafetensors after training has begun, when peers have their parameters from each other: call it right after Attach, KeepNorms or Join")

// ReadSafetensors loads the parameters from a file, of this program or another, to go on training
// or to fine-tune: package weights has the options. It is called before the first Shards, and after
// Join before Solver. All peers read the file; a newcomer then gets what the others have learned
// since.
func (b *Bridge) ReadSafetensors(path string, opts ...weights.Option) (weights.Found, error) {
	g := coreOf(b.group)
	if b.together != nil && b.inner.solver != nil || g != nil && g.Steps() > 0 {
		return weights.Found{}, errReadLate
	}
	all, err := b.weights()
	if err != nil {
		return weights.Found{}, err
	}
	found, err := weights.Read(path, all, opts...)
	if err != nil || b.running == nil {
		return found, err
	}
	var kept bytes.Buffer // the file has changed what is kept, which the nodes do not have yet
	return found, errors.Join(b.running.Save(&kept), b.running.Load(&kept))
}

// weights returns the tensors of the file.
func (b *Bridge) weights() ([]weights.Tensor, error) {
	var all []weights.Tensor
	for _, p := range b.model.all() {
		t, err := p.weights()
		if err != nil {
			return nil, err
		}
		all = append(all, t)
	}
	if b.running != nil {
		all = append(all, b.running.weights()...)
	}
	return all, nil
}

// Weights returns the values of nodes as package weights takes them, in their own memory:
// for a program that only evaluates a model, and has no Bridge.
func Weights(params gorgonia.Nodes) ([]weights.Tensor, error) {
	all, err := newParams(params)
	if err != nil {
		return nil, err
	}
	return (&Bridge{model: &model{params: all}}).weights()
}

func (p param) weights() (weights.Tensor, error) {
	a, err := elementsOf(p.node.Value())
	if err != nil {
		return weights.Tensor{}, fmt.Errorf("bridge: parameter %q %w", p.name, err)
	}
	shape := slices.Clone([]int(p.shape))
	if !p.colMajor {
		return weightsOf(p.name, a, shape), nil
	}
	slices.Reverse(shape)
	return weightsOf(p.name, a, shape).Transposed(), nil
}

func weightsOf(name string, a array.Array, shape []int) weights.Tensor {
	if a.F64 != nil {
		return weights.Of(name, a.F64, shape...)
	}
	return weights.Of(name, a.F32, shape...)
}

// weights returns the statistics as norm0.running_mean, norm0.running_var and so on.
func (n *runningNorms) weights() []weights.Tensor {
	var all []weights.Tensor
	kept := n.kept
	n.each(func(a array.Array) {
		name := fmt.Sprintf("norm%d.%s", len(all)/2, []string{"running_mean", "running_var"}[len(all)%2])
		all = append(all, weights.Of(name, kept[:a.Len()], a.Len()))
		kept = kept[a.Len():]
	})
	return all
}
