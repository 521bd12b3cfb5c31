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
	"shuffle and draw noise with Ring.Rand, since rand.Seed holds only until the first call of Batches; and carry no hidden state from batch to batch. " +
	"If the inputs are meant to differ, join with bridge.RandomInputs()"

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
func hashGraphs(params []param) uint32 {
	hash := crc32.NewIEEE()
	for _, graph := range graphsOf(params) {
		for _, node := range graph.AllNodes() {
			if reflect.ValueOf(node).Elem().FieldByName("group").String() == "gradients" {
				continue
			}
			switch fmt.Sprintf("%T", node.Op()) {
			case "gorgonia.constantTensor":
				hash.Write(bytesOf(node.Value()))
			case "*gorgonia.sliceOp":
				node.Op().WriteHash(hash)
			}
		}
	}
	return hash.Sum32()
}

// findInputs probes a second batch, and divides the variables of a new loop into inputs and frozen tensors.
func (c *call) findInputs(first *probe) error {
	if len(first.variables) == 0 {
		return nil
	}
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
		switch {
		case !isUnchanged:
			changing[v.key] = true
		case changing[v.key]:
			continue // an input of another loop, which still holds this peer's last batch
		default:
			c.ring.state.tensors.addConstant(v)
		}
		c.loop.inputs[v.key] = true
	}
	return nil
}

// inputHashes has the hash of each input of a probe, by a description for messages.
type inputHashes map[string]uint32

func (c *call) hashInputs(p *probe) inputHashes {
	if c.ring.randomInputs {
		return nil
	}

	hashes := inputHashes{"the input that is built into the graph, as constants or slices,": c.ring.loops.graphHash}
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
