package main

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/ringrun/ringrun/cmd/internal/example"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

// The model's file (-save, -load), and -predict, which applies a saved model to texts.

// A modelFile describes a model's safetensors file. Its tensors are named as in a PyTorch module with an
// Embedding and the Linear layers hidden and out. Its metadata holds the alphabet, as a JSON list of bytes.
//
//	embedding.weight  [symbols, embedding]; the last symbol stands for all other characters
//	hidden.weight     [hidden, context · embedding], and hidden.bias; ReLU follows
//	hidden2.weight    [hidden, hidden], and so on, if there are more hidden layers
//	out.weight        [symbols, hidden], and out.bias
type modelFile struct {
	shape    shape
	alphabet []byte
	pruned   bool
}

const alphabetKey = "alphabet"

// inFile maps the parameters of the graph to the tensors of the file.
func (s shape) inFile() []weights.Option {
	names := map[string]string{
		s.table(): "embedding.weight", "w0": "hidden.weight", "b0": "hidden.bias", "w1": "out.weight", "b1": "out.bias",
	}
	matrices := []string{"w0", "w1"}
	for i := range s.deeper {
		n := hiddenName(1 + i)
		names["w"+n], names["b"+n], matrices = "hidden"+n+".weight", "hidden"+n+".bias", append(matrices, "w"+n)
	}
	return []weights.Option{weights.Names(names), weights.Transposed(matrices...), weights.Vectors()}
}

// save writes the model to the file of -save, if any.
func (t *trained) save(s settings, data *text) error {
	if s.Save == "" {
		return nil
	}
	s.shape = t.model.shape
	return t.Bridge.WriteSafetensors(s.Save, s.fileOptions(data)...)
}

// fileOptions returns the names, the form and the metadata of the model file.
func (s settings) fileOptions(data *text) []weights.Option {
	numbers := make([]int, len(data.alphabet))
	for i, c := range data.alphabet {
		numbers[i] = int(c)
	}
	alphabet, _ := json.Marshal(numbers) // integers cannot fail
	return append(s.shape.inFile(), weights.In(s.Form), weights.Note(alphabetKey, string(alphabet)), bridge.Order(s.samples(data)))
}

// readModelFile reads a model's shape and alphabet, but not its weights.
func readModelFile(path string) (*modelFile, error) {
	f, err := safetensors.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	o, shapes := &modelFile{}, make(map[string][]int)
	for _, t := range weights.List(f) {
		shapes[t.Name] = t.Shape
		o.pruned = o.pruned || t.Form.Keep > 0
	}
	if err := o.parseAlphabet(f.Metadata()[alphabetKey]); err != nil {
		return nil, fmt.Errorf("%s: %w; expected a file written by charlm -save", path, err)
	}
	table, hidden := shapeIn(shapes, "embedding"), shapeIn(shapes, "hidden")
	if len(table) != 2 || len(hidden) != 2 || table[1] == 0 || hidden[1]%table[1] != 0 || table[0] != len(o.alphabet)+1 {
		return nil, fmt.Errorf("%s has an embedding %v and a hidden layer %v for %d characters, which do not fit together", path, table, hidden, len(o.alphabet))
	}
	o.shape = shape{context: hidden[1] / table[1], embedding: table[1], hidden: hidden[0]}
	for shapeIn(shapes, "hidden"+hiddenName(1+o.shape.deeper)) != nil {
		o.shape.deeper++
	}
	return o, nil
}

// shapeIn returns the shape of a layer's weight, whose name has no suffix if it was pruned.
func shapeIn(shapes map[string][]int, name string) []int {
	if s, ok := shapes[name]; ok {
		return s
	}
	return shapes[name+".weight"]
}

func (o *modelFile) parseAlphabet(text string) error {
	var numbers []int
	if err := json.Unmarshal([]byte(text), &numbers); err != nil || len(numbers) == 0 || len(numbers) > math.MaxUint8 {
		return fmt.Errorf("its metadata has no %s", alphabetKey)
	}
	for _, n := range numbers {
		if n < 0 || n > math.MaxUint8 || slices.Contains(o.alphabet, byte(n)) {
			return fmt.Errorf("its %s contains %d, which is a duplicate or is not a byte value", alphabetKey, n)
		}
		o.alphabet = append(o.alphabet, byte(n))
	}
	return nil
}

// checkFlag returns an error if the flag contradicts the shape of the loaded model.
func (o *modelFile) checkFlag(f *flag.Flag) error {
	has, ok := map[string]int{"context": o.shape.context, "embedding": o.shape.embedding, "hidden": o.shape.hidden, "depth": 1 + o.shape.deeper}[f.Name]
	if ok && f.Value.String() != fmt.Sprint(has) {
		return fmt.Errorf("-%s %v does not match the model file of -load, which has %d", f.Name, f.Value, has)
	}
	return nil
}

// predict implements -predict: it prints the model's bits per character on each text, or with -sample continues it.
func (s settings) predict(out, stderr io.Writer) error {
	known := &text{alphabet: s.loaded.alphabet}
	s.shape = known.shaped(s.shape)
	m, err := newModel(1, s.shape, 0, false)
	if err == nil {
		err = m.Read(s.Load, stderr, s.shape.inFile()...)
	}
	if err != nil {
		return err
	}
	rng := rand.New(rand.NewPCG(s.seed, 's'))
	for _, path := range s.Inputs {
		chars, err := s.decoder.readText(path, s.bytes)
		if err == nil && s.sample > 0 {
			err = s.continueText(m, known, chars, rng, out)
		} else if err == nil {
			err = s.printLoss(m, known, path, chars, out)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// continueText prints a text and how the model continues it.
func (s settings) continueText(m *model, known *text, chars []byte, rng *rand.Rand, out io.Writer) error {
	// A text that is shorter than the context is padded with newlines.
	beginning := append(bytes.Repeat([]byte("\n"), s.shape.context), chars...)
	beginning = known.encode(beginning[len(beginning)-s.shape.context:])
	symbols, err := m.generate(beginning, s.sample, rng)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "%s%s\n", chars, known.characters(symbols[s.shape.context:]))
	return err
}

// printLoss prints the model's loss on a text, in bits per character.
func (s settings) printLoss(m *model, known *text, path string, chars []byte, out io.Writer) error {
	if len(chars) <= s.shape.context {
		return fmt.Errorf("%s has %d characters, which is too short: the model predicts each character from the %d before it", path, len(chars), s.shape.context)
	}
	bits, err := m.bits(context.Background(), nil, known.encode(chars))
	if err == nil && example.Finite(bits) == nil {
		err = example.ErrNotFinite
	}
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "%s: %.3f bits/char\n", path, bits)
	return err
}
