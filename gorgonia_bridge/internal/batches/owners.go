package batches

import (
	"slices"
	"strings"
)

// This file finds the variable of this process that owns a saved one. They must have the same name, shape and type. The
// order of the machines decides only among variables that are alike in all else, since a process may leave a machine out.

// traits are what a variable is recognized by.
type traits struct {
	key  string
	role role
	form uint64
}

func (r variableRecord) traits() traits { return traits{r.Key, r.Role, r.Form} }

// ownersOf returns the owner of each saved variable, or nil. isEarly is set if the program may not have built all graphs yet.
func (vs *variables) ownersOf(saved []savedVariable, isEarly bool) []*variable {
	owners := make([]*variable, len(saved))
	isTaken := map[*variable]bool{}
	isDropped := vs.droppedHere()

	// The order of graphs without gradients is certain if both processes have built equally many.
	hasAll := map[uint64]bool{}
	for _, s := range saved {
		hasAll[s.Form] = hasAll[s.Form] || (s.Role == copyRole && !s.Created.InBody && s.Graphs == vs.forms[s.Form])
	}
	withOrder := func(r variableRecord) traits {
		t := r.traits()
		if hasAll[r.Form] {
			t.form = mix(r.Form, uint64(r.Graph))
		}
		return t
	}

	// Each round looks at fewer traits than the one before.
	for _, traitsOf := range []func(variableRecord) traits{
		withOrder,
		variableRecord.traits,
		func(r variableRecord) traits { return traits{key: r.Key, role: r.Role} },
		func(r variableRecord) traits { return traits{key: r.Key} },
	} {
		own := map[traits][]*variable{}
		for _, v := range vs.all {
			if !isTaken[v] {
				own[traitsOf(v.variableRecord)] = append(own[traitsOf(v.variableRecord)], v)
			}
		}
		places := map[traits][]int{}
		for at, s := range saved {
			if owners[at] == nil && !isDropped(s) {
				places[traitsOf(s.variableRecord)] = append(places[traitsOf(s.variableRecord)], at)
			}
		}

		for alike, theirs := range places {
			ours := own[alike]
			if len(theirs) > len(ours) { // a process may leave out a graph that training has not changed
				theirs = slices.DeleteFunc(theirs, func(at int) bool { return !saved[at].IsNeeded })
			}

			// Graphs that train one after the other may use the same names.
			isStart := len(theirs) > len(ours) && alike.role == weightRole && isEarly
			if len(theirs) != len(ours) && !isStart {
				continue
			}
			for i, v := range ours {
				owners[theirs[i]] = v
				isTaken[v] = true
			}
		}
	}
	return owners
}

// droppedHere returns a test for the saved variables of graphs without gradients that this process has built and dropped. The
// garbage collector of the other one has yet to find them.
func (vs *variables) droppedHere() func(savedVariable) bool {
	isAlive := map[uint64]bool{}
	for _, v := range slices.Concat(vs.all, vs.undecided) {
		isAlive[v.Form] = isAlive[v.Form] || !v.isDropped()
	}
	return func(s savedVariable) bool { return s.Role == copyRole && vs.forms[s.Form] > 0 && !isAlive[s.Form] }
}

// lend gives the variables that the program has so far their saved values, while it passes through finished calls.
func (vs *variables) lend(saved []savedVariable) error {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	isSaved := map[uint64]bool{}
	for _, s := range saved {
		isSaved[s.Form] = true
	}

	for at, v := range vs.ownersOf(saved, true) {
		// A graph that the state has, such as that of an earlier model, must not get the values of a later one.
		if v == nil || (v.Form != saved[at].Form && isSaved[v.Form] && saved[at].Promoted == origin{}) {
			continue
		}
		if err := vs.set(v, saved[at]); err != nil {
			return err
		}
	}
	return nil
}

// install makes the variables those of a state. It returns the field replaced, and empties that.
func (vs *variables) install(saved []savedVariable) (replaced []string, err error) {
	vs.mu.Lock()
	defer vs.mu.Unlock()

	owners := vs.ownersOf(saved, false)
	lacksOwner := func() int {
		isDropped := vs.droppedHere()
		for at, s := range saved {
			if owners[at] == nil && s.IsNeeded && !isDropped(s) {
				return at
			}
		}
		return -1
	}
	if lacksOwner() >= 0 {
		vs.forgetDropped()
		owners = vs.ownersOf(saved, false)
	}
	if at := lacksOwner(); at >= 0 {
		return nil, vs.refuseOrphan(saved[at])
	}

	var inOrder []*variable
	isListed := map[*variable]bool{}
	for at, v := range owners {
		if v == nil {
			continue
		}

		if err := vs.adopt(v, saved[at]); err != nil {
			return nil, err
		}
		inOrder = append(inOrder, v)
		isListed[v] = true
	}

	// In the same order, all peers save the same bytes.
	vs.all = append(inOrder, slices.DeleteFunc(vs.all, func(v *variable) bool { return isListed[v] })...)
	replaced, vs.replaced = vs.replaced, nil
	return replaced, nil
}

func (vs *variables) refuseOrphan(s savedVariable) error {
	if slices.ContainsFunc(vs.all, func(v *variable) bool { return v.Key == s.Key && v.Role == s.Role }) {
		return refuse("this program has another number of graphs with %s than there are on another peer or in the checkpoint, so it cannot tell which is which: "+
			"give the variables of each graph names of their own, and create their machines whether or not Ring.Current is true", s.label)
	}

	advice := "A graph counts only if its machine has the option Ring.VM, and is created whether or not Ring.Current is true"
	if strings.HasPrefix(s.label, inputLabel) {
		advice = "The size of a batch cannot change within a run. " + advice
	}
	return refuse("no graph of this program has %s, which exists %s. %s", s.label, elsewhere, advice)
}
