package check

import (
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/saved"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/zeebo/xxh3"
)

// A tape has the weights of the first run after each of its steps. Every other run continues from these, so that it
// differs by the rounding of one step only. The optimizer's state stays each run's own.
type tape struct {
	file *os.File
	size int64

	// versions lists the contents that each value has had, by its key.
	versions map[string][]version
	// isUnseeded has the keys of the variables with which a second run of one peer has begun differently.
	isUnseeded map[string]bool
}

// A version is the content of a value from some step on.
type version struct {
	step         int
	offset, size int64
	hash         uint64
}

// A value is a part of a peer's state that can be replaced.
type value struct {
	saved.Value
	hash uint64
}

// key identifies a value in all runs.
func (v value) key(training int) string {
	return fmt.Sprint(training, " ", v.Name, " ", v.Type, v.Shape)
}

// valuesOf hashes the values of a state. With local steps, or in a format of the program's own, the whole state is one.
func valuesOf(state *saved.State, whole *io.SectionReader, hasRounds bool) (values []value, err error) {
	stored := state.Values
	if (len(stored) == 0 || hasRounds) && !state.IsOfRing {
		stored = []saved.Value{{Model: wholeState, Elements: whole}}
	}

	hash := xxh3.New()
	for _, v := range stored {
		hash.Reset()
		if err := copyAll(hash, v.Elements); err != nil {
			return nil, err
		}
		values = append(values, value{v, hash.Sum64()})
	}
	return values, nil
}

func copyAll(w io.Writer, r *io.SectionReader) error {
	_, err := io.CopyN(w, io.NewSectionReader(r, 0, r.Size()), r.Size())
	return err
}

func newTape(path string) (*tape, error) {
	file, err := os.Create(path)
	return &tape{file: file, versions: map[string][]version{}, isUnseeded: map[string]bool{}}, err
}

// record appends the values that a step has changed, or those that are new at a start.
func (t *tape) record(step int, v *visit) error {
	for _, each := range v.values {
		key := each.key(v.Training)
		known := t.versions[key]
		if len(known) > 0 && (v.Point == atStart || known[len(known)-1].hash == each.hash) {
			continue
		}

		if err := copyAll(t.file, each.Elements); err != nil {
			return fmt.Errorf("keep the weights of step %d: %w; pass fewer -steps, or set TMPDIR to a larger disk", step, err)
		}
		t.versions[key] = append(known, version{step, t.size, each.Elements.Size(), each.hash})
		t.size += each.Elements.Size()
	}
	return nil
}

// replacements returns what makes a peer's weights those of the first run. With nudges they are slightly others.
func (t *tape) replacements(step int, v *visit, nudges bool) (all []replacement) {
	for _, each := range v.values {
		key := each.key(v.Training)
		versions := t.versions[key]
		next, _ := slices.BinarySearchFunc(versions, step+1, func(v version, step int) int { return v.step - step })
		if next == 0 {
			continue
		}
		wanted := versions[next-1]

		// At the start of a loop only new values are replaced. What the program has done to the others is to be compared.
		isTrained := len(versions) > 1
		if (v.Point == atStart && versions[0].step != step) || (v.Point != atStart && !isTrained) {
			continue
		}

		// A variable that differs only with two peers is to be compared.
		if each.IsVariable && v.Point == atStart {
			t.isUnseeded[key] = t.isUnseeded[key] || (v.Peers == 1 && each.hash != wanted.hash)
			if !t.isUnseeded[key] {
				continue
			}
		}

		elements := io.NewSectionReader(t.file, wanted.offset, wanted.size)
		r := replacement{Model: each.Model, Value: each.Index, Size: wanted.size}
		switch {
		case nudges && isTrained:
			r.write = func(w io.Writer) error { return writeNudged(w, elements, each.Type, wanted.hash) }
		case each.hash != wanted.hash:
			r.write = func(w io.Writer) error { return copyAll(w, elements) }
		default:
			continue
		}
		all = append(all, r)
	}
	return all
}

// nudge is the largest relative change of a weight. It is large enough to change the rounding under autocast, and small
// enough to leave a fault's effect as it was.
const nudge = 0x1p-10

// writeNudged writes weights, each multiplied by a random number near 1.
func writeNudged(w io.Writer, elements *io.SectionReader, t safetensors.Type, seed uint64) error {
	b := make([]byte, elements.Size())
	if _, err := io.ReadFull(elements, b); err != nil {
		return err
	}

	random := rand.New(rand.NewPCG(seed, 0))
	factor := func(most float64) float64 { return 1 + most*(2*random.Float64()-1) }
	little := binary.LittleEndian
	switch t {
	case safetensors.F64:
		for e := range slices.Chunk(b, 8) {
			x := math.Float64frombits(little.Uint64(e))
			little.PutUint64(e, math.Float64bits(x*factor(nudge)))
		}
	case safetensors.F32:
		most := nudge
		if isBfloat16(b) {
			most = 0x1p-8 // or the script would round them back
		}
		for e := range slices.Chunk(b, 4) {
			x := math.Float32frombits(little.Uint32(e))
			little.PutUint32(e, math.Float32bits(x*float32(factor(most))))
		}
	}

	_, err := w.Write(b)
	return err
}

// isBfloat16 reports whether float32 numbers use only their upper halves.
func isBfloat16(b []byte) bool {
	for e := range slices.Chunk(b, 4) {
		if binary.LittleEndian.Uint16(e) != 0 {
			return false
		}
	}
	return true
}
