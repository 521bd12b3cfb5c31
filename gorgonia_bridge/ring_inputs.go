package bridge

import (
	"fmt"
	"hash/crc32"
	"maps"
	"reflect"
	"slices"

	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic/loop/adapter"
)

// Gorgonia makes no difference between an input and a weight that is not trained. A Ring takes a variable that changes
// from batch to batch for an input, which must be equal on all peers. Any other is frozen, and all peers get one's value.

const inputsAdvice = "All peers must have the same data in the same order. Sort a vocabulary that comes from a map; " +
	"shuffle and draw noise with Ring.Rand, since rand.Seed holds only until the peers connect; and carry no hidden state from batch to batch. " +
	"If the inputs are meant to differ, join with bridge.RandomInputs()"

const skippedAdvice = "This process has left out the earlier epochs, and so their shuffles in place: take each epoch's order from Ring.Rand().Perm, " +
	"or give the order to Ring.Keep; or count the epochs without Ring.Epochs, which also resumes this checkpoint. "

// graphInput describes what hashGraphs covers. States have it as a key.
const graphInput = "the input that is built into the graph, as constants or slices,"

// A variable is a node without an operation, and its value at one moment.
type variable struct {
	// key identifies it on all peers, and in messages.
	key   string
	node  nodeRef
	value gorgonia.Value
	// hash is set by a probe.
	hash uint32
}

// variablesOf returns the variables that have a value in the graphs of the parameters, without the parameters.
func variablesOf(params []param) (all []variable) {
	nodes := nodesOf(params)
	for i, graph := range graphsOf(params) {
		for _, node := range graph.AllNodes() {
			if !node.IsVar() || node.Value() == nil || slices.Contains(nodes, node) {
				continue
			}

			key := fmt.Sprintf("%q %v", node.Name(), node.Shape())
			if !isNamed(node) {
				key = fmt.Sprintf("of shape %v", node.Shape())
			}
			if i > 0 {
				key += fmt.Sprint(" in graph ", i+1)
			}
			all = append(all, variable{key: key, node: refTo(node), value: node.Value()})
		}
	}
	return all
}

// bytesOf returns the elements of a value of any type.
func bytesOf(v gorgonia.Value) []byte {
	d, isDense := v.(*tensor.Dense)
	if !isDense {
		return fmt.Append(nil, v.Data())
	}
	if d.RequiresIterator() {
		d = d.Materialize().(*tensor.Dense)
	}
	return d.Raw
}

// hashGraphs hashes the data that a program can build into a graph, as the characters of a sentence: constant tensors,
// and the bounds of slices.
func hashGraphs(params []param) (sum uint32, nodes int) {
	hash := crc32.NewIEEE()
	for _, graph := range graphsOf(params) {
		for _, node := range graph.AllNodes() {
			if reflect.ValueOf(node).Elem().FieldByName("group").String() == "gradients" {
				continue
			}
			nodes++
			switch fmt.Sprintf("%T", node.Op()) {
			case "gorgonia.constantTensor":
				hash.Write(bytesOf(node.Value()))
			case "*gorgonia.sliceOp":
				node.Op().WriteHash(hash)
			}
		}
	}
	return hash.Sum32(), nodes
}

// findInputs probes a second batch, and divides the variables of a new loop into inputs and frozen tensors.
func (c *call) findInputs(first *probe) error {
	c.loop.inputs = map[string]bool{}
	second, err := c.probe(first.batch + 1)
	if err != nil {
		return err
	}
	if len(second.turns) == 0 {
		second = first
	}

	changing := c.ring.loops.changing
	for _, v := range first.variables {
		isUnchanged := slices.ContainsFunc(second.variables, func(w variable) bool { return w.value == v.value && w.hash == v.hash })
		switch saved := c.ring.skippedTo(); {
		case saved != nil && c.ring.state.tensors.addConstantOf(saved, v):
		case saved != nil && !changing[v.key] && slices.Contains(saved.Epoch.Inputs, v.key), !isUnchanged:
			changing[v.key] = true
		case changing[v.key]:
			continue // an input of another loop, which still holds this peer's last batch
		default:
			c.ring.state.tensors.addConstant(v)
		}
		c.loop.inputs[v.key] = true
	}
	return c.checkFollowsBatch(first, second)
}

// checkFollowsBatch checks that the inputs depend on the batch's number, and on nothing else. Comparing the peers does not
// show that: loaders with a position of their own all begin at the same one.
func (c *call) checkFollowsBatch(first, second *probe) error {
	r := c.ring
	if r.randomInputs || second == first {
		return nil
	}

	if first.graphNodes == second.graphNodes && changedInput(first, second) == "" {
		if k := r.state.PerStep; k > 1 {
			r.warnOfProgram("the batches %d and %d have the same inputs (%s). If all have, a step averages equal gradients, and the run makes only 1/%d of the plain program's updates: "+
				"select the rows by the number that Batches yields, with Ring.BatchSize(rows) for steps over all data; or join with bridge.PerStep(1)", first.batch, second.batch, c.site, k)
		}
		return nil
	}

	again, err := c.probe(first.batch)
	if err != nil {
		return err
	}
	input := changedInput(first, again)
	if input == "" {
		return nil
	}

	const text = "%s has changed when the body ran again for batch %d (%s). With a loader or a generator that keeps its own position, all peers train on the same batches, and leave out the others: " +
		"select the rows by the number that Batches yields, and draw noise with Ring.Rand. If the inputs are meant to differ, join with bridge.RandomInputs()"
	if r.rows > 0 || r.epochLoops > 0 {
		return refuse(text, input, first.batch, c.site)
	}

	// Programs of release 61ee11f may add noise from an equally seeded generator.
	r.warnOfProgram(text, input, first.batch, c.site)
	return nil
}

// changedInput describes an input that differs between two probes, or returns "".
func changedInput(a, b *probe) string {
	// Names do not count, since a graph that is built for each batch may number its nodes.
	for i, v := range a.variables {
		if len(a.variables) == len(b.variables) && v.hash != b.variables[i].hash {
			return "the input " + v.key
		}
	}
	if a.graphNodes == b.graphNodes && a.graphHash != b.graphHash {
		return graphInput
	}
	return ""
}

// inputHashes has the hash of each input of a probe, by a description for messages.
type inputHashes map[string]uint32

func (c *call) hashInputs(p *probe) inputHashes {
	if c.ring.randomInputs {
		return nil
	}

	hashes := inputHashes{graphInput: c.ring.loops.graphHash}
	for _, v := range p.variables {
		if c.loop.inputs[v.key] && c.ring.state.tensors.find(nil, v.value) == nil {
			hashes["the input "+v.key] = v.hash
		}
	}
	return hashes
}

// probeInputsAgain is called when this peer has got the weights of the others. An input may depend on them, as the samples
// of a generator do. If the weights were trained since the others' probe, such inputs cannot be compared, and are left out.
func (c *call) probeInputsAgain(wereTrained bool) error {
	p, err := c.probe(0)
	if err != nil {
		return err
	}
	c.inputs = c.hashInputs(p)
	if !wereTrained {
		return nil
	}

	defer preserve(p.weights())()
	for _, t := range p.weights() {
		adapter.Scale(t.elements(), -0.5)
	}
	disturbed, err := c.probe(0)
	if err != nil {
		return err
	}

	hashes := c.hashInputs(disturbed)
	maps.DeleteFunc(c.inputs, func(input string, hash uint32) bool { return hashes[input] != hash })
	return nil
}

// difference describes the first input for which other has another hash, or returns "".
func (h inputHashes) difference(other inputHashes) string {
	for _, input := range slices.Sorted(maps.Keys(h)) {
		if hash, ok := other[input]; ok && hash != h[input] {
			return input
		}
	}
	return ""
}
