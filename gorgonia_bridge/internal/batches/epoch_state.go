package batches

import (
	"bytes"
	"maps"
	"slices"
)

// A process that runs through all epochs learns from their probes what the tensors and solvers of the state are. This
// file records what one needs that leaves epochs out.

// An epochID names an epoch of a program. Loop counts the loops over Epochs from 1 on.
type epochID struct {
	Loop   int `json:"loop"`
	Number int `json:"number"`
}

// An epochStart is what an epoch takes over from the earlier ones.
type epochStart struct {
	// Calls counts the calls of Batches, and Random is the state of Ring.Rand.
	Calls  int    `json:"calls"`
	Random []byte `json:"random"`
	// Variables are the kept ones. An epochPosition has only those that differ from the state's own.
	Variables map[string][]byte `json:"variables,omitempty"`
}

// An epochPosition is the part of a ringPosition for a call of Batches inside a loop over Epochs. It is never modified.
type epochPosition struct {
	epochID
	Identity runIdentity `json:"identity"`
	Start    epochStart  `json:"start"`
	// Ordinals has the calls of each loop before this epoch, by its signature.
	Ordinals map[string]int `json:"ordinals"`

	// Uses are those of all epochs, and Shown those of this one, each in the order in which they first came.
	Uses  []solverUse `json:"uses"`
	Shown []solverUse `json:"shown"`
	// Needed is the number of first epochs that together show all Uses.
	Needed int `json:"needed"`
	// HasGap is set if the first epochs were trained without Epochs, so that their uses are not known.
	HasGap bool `json:"has_gap,omitempty"`
	// Shuffles is set if all epochs are needed; see shuffles.go.
	Shuffles bool `json:"shuffles,omitempty"`

	// Inputs has the keys of the variables of this epoch whose values are no tensors of the state.
	Inputs []string `json:"inputs,omitempty"`
	// GraphHash is that of the epoch's first probe, and Options are those of this call's.
	GraphHash uint32   `json:"graph_hash"`
	Options   []string `json:"options,omitempty"`
	// FirstOptions are those of the first call in the loop over Epochs.
	FirstOptions []string `json:"first_options,omitempty"`
}

// A solverUse is a Step of a loop with one solver. Solver is its ID, or "" in the epoch that has created it.
type solverUse struct {
	Role   string `json:"role"`
	Solver string `json:"solver,omitempty"`
}

// canBeReachedFrom reports whether a process at the start of an epoch can go on with that of p, which may be nil.
func (p *epochPosition) canBeReachedFrom(from epochID) bool {
	if p == nil || p.Loop != from.Loop || p.Number < from.Number {
		return false
	}
	if p.Shuffles {
		return from.Number == p.Number
	}
	showsAll := !p.HasGap && slices.Equal(p.Shown, p.Uses)
	return showsAll || from.Number >= min(p.Needed, p.Number)
}

// position returns the position of a call. last is that of the previous call, and variables are those of the state.
func (e *epoch) position(c *call, last *epochPosition, variables map[string][]byte) *epochPosition {
	r := e.ring
	p := epochPosition{Ordinals: map[string]int{}, HasGap: e.calls > 1, FirstOptions: c.first.options}
	if last != nil && last.Loop == e.Loop {
		p = *last
		p.Ordinals = map[string]int{}
		maps.Copy(p.Ordinals, last.Ordinals)
	}

	if p.epochID != e.epochID {
		p.epochID = e.epochID
		p.Shown = nil
		p.Inputs = nil
		p.GraphHash = c.first.graphHash
		for signature := range p.Ordinals {
			p.Ordinals[signature] = e.ordinals[signature]
		}
	}
	p.Ordinals[c.loop.signature] = e.ordinals[c.loop.signature]
	p.Identity = r.admission.identity
	p.Options = c.first.options
	p.Shuffles = p.Shuffles || e.hasLostOrder(variables)

	p.Start = e.start
	p.Start.Variables = maps.Clone(e.start.Variables)
	maps.DeleteFunc(p.Start.Variables, func(name string, value []byte) bool { return bytes.Equal(value, variables[name]) })

	for i, t := range c.loop.turns {
		use := solverUse{Role: c.loop.role(i)}
		if t.solver.createdIn != e.epochID {
			use.Solver = t.solver.id
		}
		if use.Solver == "" || !slices.Contains(p.Uses, use) {
			p.Needed = e.Number + 1
		}
		p.Uses = withElement(p.Uses, use)
		p.Shown = withElement(p.Shown, use)
	}

	for _, v := range c.first.variables {
		if c.isInput(v) {
			p.Inputs = withElement(p.Inputs, v.Key)
		}
	}
	return &p
}

// withElement returns a list that has the element, and leaves its argument as it is.
func withElement[T comparable](list []T, element T) []T {
	if slices.Contains(list, element) {
		return list
	}
	return append(slices.Clip(list), element)
}

// solverID returns the ID under which the run knows the next solver in this role that a process shows, or "".
func (p *epochPosition) solverID(role string, known ringSolvers) string {
	for _, use := range p.Uses {
		isKnown := slices.ContainsFunc(known, func(s *ringSolver) bool { return s.id == use.Solver })
		if use.Role == role && use.Solver != "" && !isKnown {
			return use.Solver
		}
	}
	return ""
}
