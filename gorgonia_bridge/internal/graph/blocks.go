package graph

import (
	"strings"

	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/elastic/loop/array"
	ours "github.com/ringrun/ringrun/gorgonia_bridge/solver"
)

// This file has the solver's part of an adapter.BlockUpdater, by which the peers of a host keep one model.

// LeastShared is the size of the smallest model that gains by that, in bytes.
const LeastShared = 256 << 10

// Objection returns why this solver needs a model of its own, or "".
func (in *Inner) Objection() string {
	if ours.Elementwise(in.Stepper) {
		return ""
	}
	name, _, _ := strings.Cut(in.Name(), "(")
	return "the solver " + name + " cannot update a part of a parameter"
}

// BeginUpdate begins a step on the model, for the peers of a host. It returns nil if the solver must make the whole step.
func (in *Inner) BeginUpdate(host *adapter.Host, model []gorgonia.ValueGrad, mean func(int) array.Array, sound bool) adapter.BlockUpdate {
	blocks, err := ours.BeginBlocks(in.Stepper, model, mean, sound)
	if err != nil {
		host.Disturb("the solver cannot divide its step among the peers (" + err.Error() + ")")
	}
	if blocks == nil {
		return nil
	}
	return blocks
}
