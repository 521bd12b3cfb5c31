package batches

import (
	"bytes"
	"slices"

	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// This file undoes what the body writes in probes; see watchlist.go.

// watchStep is called at each Step of a probe. It adds what only Step has shown, whose start the body may have changed.
func (c *call) watchStep(p *probe) {
	l := &c.ring.state.watchlist
	l.addTensors(c.ring.state.tensors)
	for _, v := range p.variables {
		if ownElements(v.Value).Len() > 0 {
			l.addVariable(v.Node.Get(), "variable "+v.Key, nameOfVariable(v.Key, v.Value))
		}
	}

	p.hashes = map[*watched]uint64{}
	for w := range l.all {
		if !w.start.isTaken {
			w.takeStart()
			w.lateIn = len(p.turns)
		}
		p.hashes[w] = hashOf(w.elements().Bytes())
	}
}

// entryOf returns the entry of a variable, or nil.
func (l watchlist) entryOf(v graph.Variable) *watched {
	return l.find(v.Node.Get(), ownElements(v.Value))
}

// leaveInputs marks the entries of the variables that are known to change from batch to batch.
func (c *call) leaveInputs(p *probe) {
	for _, v := range p.variables {
		w := c.ring.state.watchlist.entryOf(v)
		if w != nil && w.tensor == nil && !w.isWritten && !w.mustAgree && c.ring.loops.changing[v.Key] {
			w.becomeInput()
		}
	}
}

// rewind undoes a probe, but leaves the variables that may yet turn out to be inputs.
func (l watchlist) rewind() {
	for w := range l.all {
		if w.solver == nil && (w.mustAgree || w.isWritten) {
			w.restore(&w.start)
		}
	}
}

// undoAll undoes a probe.
func (l watchlist) undoAll() {
	for w := range l.all {
		if w.solver == nil {
			w.restore(&w.start)
		}
	}
}

// changes returns copies of the entries that a probe has changed.
func (l watchlist) changes() map[*watched]*snapshot {
	all := map[*watched]*snapshot{}
	for w := range l.all {
		if w.solver == nil && w.differs() {
			all[w] = new(snapshot)
			all[w].take(w)
		}
	}
	return all
}

// takeStarts is called when the entries have got other values outside of a step.
func (l watchlist) takeStarts() {
	for w := range l.all {
		w.takeStart()
	}
}

const unrepeatableWarning = "the body of the loop over Batches (%s) has not changed %s in the same way when it ran again for batch %d. " +
	"If a counter or a generator of the program decides on that write, the model differs from the plain program's, since the body runs more often: " +
	"compute the step from the epoch and b*size, and draw noise with Ring.Rand"

// undoProbes is called after the last probe, with the changes that the first one has made. A write that the body makes only
// once, such as an initialisation, must stay. So the body has to show that it repeats them.
func (c *call) undoProbes(first *probe, changes map[*watched]*snapshot) error {
	r := c.ring
	r.state.watchlist.undoAll()

	isUnchanged := func(w *watched) bool { return w.isInput || changes[w] == nil }
	all := slices.DeleteFunc(slices.Clone(r.state.watchlist), isUnchanged)
	for changed := all; len(changed) > 0; {
		again, err := c.probe(first.batch)
		if err != nil {
			return err
		}
		for w := range r.state.watchlist.all {
			if changes[w] == nil && w.mustAgree && len(changed) == len(all) && w.differs() {
				r.warnOfProgram(unrepeatableWarning, c.site, w.name, again.batch)
			}
		}

		isRepeated := func(w *watched) bool { return changes[w].has(w.elements()) }
		isOnce := func(w *watched) bool { return !isRepeated(w) && !w.differs() }

		// What the body writes to other entries may follow from the weights, so those are tried again with the new ones.
		decided := slices.DeleteFunc(slices.Clone(changed), func(w *watched) bool { return !w.isWeight() || !isOnce(w) })
		if len(decided) == 0 {
			decided = changed
		}
		changed = slices.DeleteFunc(slices.Clone(changed), func(w *watched) bool { return slices.Contains(decided, w) })

		var once []*watched
		for _, w := range decided {
			isBeforeStep := first.hashes[w] == hashOf(changes[w].elements.Bytes())
			isExplained := isRepeated(w) || (isOnce(w) && isBeforeStep) || len(again.turns) == 0
			if !isExplained && w.mustAgree {
				r.warnOfProgram(unrepeatableWarning, c.site, w.name, again.batch)
			}

			if isOnce(w) {
				once = append(once, w)
				continue
			}
			w.isWritten = true
			w.wasRepeated = true
		}

		r.state.watchlist.undoAll()
		for _, w := range once {
			w.restore(changes[w])
			w.takeStart()
		}
	}
	return nil
}

// probeAndUndo is a probe that leaves the model as it was.
func (c *call) probeAndUndo(from int) (*probe, error) {
	c.ring.state.watchlist.takeStarts()
	defer func() { c.ring.state.watchlist.undoAll() }()
	return c.probe(from)
}

// sortCopies is called after the first probes of a loop. It looks at the variables that have the shape of a weight, and
// have not changed between the batches.
//
// One that the passes read is saved, also in a graph that no Step shows. The batches must agree on it, unless it may be an
// input, by the length of its first axis. In any other graph, a copy of a weight may become a moving average, which must
// begin with the same values on all peers.
func (c *call) sortCopies(first, second *probe) {
	shapes := c.ring.weightShapes()
	stepGraphs := graph.GraphsOf(first.params())
	rows := rowsOfInputs(first, second)

	for w := range c.ring.state.watchlist.all {
		node := w.node.Get()
		if node == nil || w.isWeight() || !hasShape(shapes, node.Shape()) {
			continue
		}

		isInStep := slices.Contains(stepGraphs, node.Graph())
		isRead := isInStep || (first.hasRun(node.Graph()) && second.hasRun(node.Graph()))
		isCopy := first.hasOriginalOf(w)
		mayBeInput := !isCopy && !node.IsScalar() && slices.Contains(rows, node.Shape()[0])

		w.mustAgree = w.mustAgree || (isRead && !mayBeInput)
		w.isRead = w.isRead || (isRead && !isInStep && !w.isInput)
		w.isSaved = w.isSaved || (!isInStep && (w.mustAgree || w.isRead || isCopy))
	}
}

// hasOriginalOf reports whether a variable has begun as a copy of a weight. Equal elements, such as zeros or ones, do not
// show that.
func (p *probe) hasOriginalOf(w *watched) bool {
	isOriginal := func(t *knownTensor) bool { return w.start.has(t.watched.start.elements) }
	return !w.isWeight() && !isUniform(w.start.elements) && slices.ContainsFunc(p.weights(), isOriginal)
}

// isUniform reports whether an array has only zeros, or several elements that are all equal.
func isUniform(a array.Array) bool {
	elements := a.Bytes()
	return graph.IsZero(a) || (a.Len() > 1 && bytes.Equal(elements[a.Size():], elements[:len(elements)-a.Size()]))
}

// rowsOfInputs returns the lengths of the first axes of the variables that differ between two probes.
func rowsOfInputs(first, second *probe) (rows []int) {
	for i, v := range first.variables {
		if shape := v.Value.Shape(); len(shape) > 0 && i < len(second.variables) && v.Hash != second.variables[i].Hash {
			rows = append(rows, shape[0])
		}
	}
	return rows
}

// checkNewWrites is called after a step. If the body has changed a variable for the first time, it runs again, and must
// change that again. Otherwise the write follows something else than the batch, such as a counter of steps.
func (c *call) checkNewWrites(batch int) error {
	l := c.ring.state.watchlist
	isNew := func(w *watched) bool { return w.hasChanged && !w.wasRepeated && w.mustAgree && !w.isInput }
	if !c.canRun() || !slices.ContainsFunc(l, isNew) {
		return nil
	}

	// Writing the same values again would not show.
	l.takeStarts()
	disturbed := map[*watched]uint64{}
	for _, w := range l {
		if isNew(w) {
			adapter.Scale(w.elements(), 0.5)
			disturbed[w] = hashOf(w.elements().Bytes())
		}
	}

	_, err := c.probe(batch)
	for _, w := range l {
		hash, isTried := disturbed[w]
		if isTried && hash == hashOf(w.elements().Bytes()) && w.differs() {
			c.ring.warnOnce(unrepeatableWarning, c.site, w.name, batch)
		}
		w.wasRepeated = w.wasRepeated || isTried
	}

	l = c.ring.state.watchlist
	l.undoAll()
	l.keepWrites()
	return err
}
