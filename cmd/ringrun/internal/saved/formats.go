package saved

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic/loop/state"
)

// A value is an array in a saved state.
type value struct {
	label       string
	typeName    string
	shape       []int
	columnMajor bool
	elements    *io.SectionReader

	// isJoined is set if the value has several tensors, which only a catalog tells apart.
	isJoined bool
	// isVariable is set for a tensor of a bridge.Ring that was not trained at first. It may be a setting or an input.
	isVariable bool
	// isStatistic is set for a running mean or variance of a bridge.Ring.
	isStatistic bool
}

var (
	errState    = errors.New("cannot read the saved state")
	errOwnState = errors.New("the program has saved its state in a format of its own (elastic.Group.SetState), so only that program can read the weights: " +
		"resume it, and let it save the model")
)

// normsItem is the name under which bridge.KeepNorms keeps the statistics.
const normsItem = "batch norm statistics"

// A storedModel is the state of one model.
type storedModel struct {
	values []value
	// others are the solvers and the kept variables. They have only a label and bytes.
	others []value
}

// readModels returns the models in a saved state. It skips the checksums within the state, because the
// checksum of the file covers it.
func readModels(saved *io.SectionReader) ([]storedModel, error) {
	r := newReader(io.NewSectionReader(saved, 0, saved.Size()))
	if r.magic() != "RRSN" {
		model, err := r.model()
		return []storedModel{model}, err
	}

	// See adapter.Nets.Save.
	r.Begin("RRSN", 1, "")
	var models []storedModel
	for left := r.Uint(4); left > 0 && r.Err() == nil; left-- {
		model, err := newReader(r.pieces()).model()
		if err != nil && r.Err() == nil {
			return nil, err
		}
		models = append(models, model)
	}
	return models, r.Err()
}

// A reader is a Decoder that can pass over elements without reading them.
type reader struct {
	*state.Decoder
	saved *io.SectionReader
}

func newReader(saved *io.SectionReader) reader {
	return reader{state.NewDecoder(saved, "checkpoint", errState), saved}
}

func (r reader) position() int64 {
	at, _ := r.saved.Seek(0, io.SeekCurrent) // it fails only for invalid arguments
	return at
}

// magic returns the next four bytes without consuming them.
func (r reader) magic() string {
	b := make([]byte, 4)
	n, _ := r.saved.ReadAt(b, r.position()) // fewer bytes match no format
	return string(b[:n])
}

// model reads the state of one model.
func (r reader) model() (m storedModel, err error) {
	switch r.magic() {
	case "RRST":
		m.values = r.parameters()
		m.others = []value{r.optimizer()}
	case "RRSI":
		statistics, items := r.items()
		m.values = append(r.parameters(), statistics...)
		m.others = append(items, r.optimizer())
	case "RRSR":
		m = r.ring()
	case "RRLO":
		m.values = r.localWeights()
	default:
		return m, errOwnState
	}
	return m, r.Err()
}

// optimizer returns all that follows the parameters.
func (r reader) optimizer() value {
	start := r.position()
	return value{label: "the optimizer's state", elements: io.NewSectionReader(r.saved, start, r.saved.Size()-start)}
}

// parameters reads the format of adapter.Adapter.Save, up to the optimizer.
func (r reader) parameters() (values []value) {
	r.Begin("RRST", 1, "")
	for left := r.Uint(4); left > 0 && r.Err() == nil; left-- {
		v := value{label: r.Name()}
		size := int64(r.Uint(1))
		v.typeName = fmt.Sprint("F", 8*size)
		v.columnMajor = r.Uint(1) == 1
		for range r.Uint(1) {
			v.shape = append(v.shape, int(r.Uint(8)))
		}

		start := r.position()
		length, fits := bytesOf(v.shape, size, r.saved.Size()-start)
		if !fits {
			r.Fail("it ends within %q, of shape %v", v.label, v.shape)
		}
		v.elements = io.NewSectionReader(r.saved, start, length)
		_, _ = r.saved.Seek(length, io.SeekCurrent) // see position
		values = append(values, v)
	}
	return values
}

// items reads the format of adapter.Items.Save, up to the model. Of the items only the statistics of batch norm have a
// known format.
func (r reader) items() (statistics, others []value) {
	r.Begin("RRSI", 1, "")
	for left := r.Uint(4); left > 0 && r.Err() == nil; left-- {
		name := r.Name()
		item := r.Pieces()
		if name == normsItem {
			statistics = []value{{label: name, typeName: "F64", shape: []int{len(item) / 8}, elements: sectionOf(item), isJoined: true}}
		} else {
			others = append(others, value{label: keptLabel(name), elements: sectionOf(item)})
		}
	}
	r.Uint(4) // the checksum
	return statistics, others
}

func keptLabel(name string) string { return fmt.Sprintf("the kept variable %q", name) }

// ring reads the state of a bridge.Ring.
func (r reader) ring() (m storedModel) {
	r.Uint(4) // the magic
	if version := r.Uint(2); version < 1 || version > 2 {
		r.Fail("it has format version %d, but this build reads up to version 2", version)
	}
	var header struct {
		Tensors     []string    `json:"tensors"`
		ColumnMajor []int       `json:"column_major"`
		Solvers     []struct{}  `json:"solvers"`
		Variables   []string    `json:"variables"`
		Writes      []ringWrite `json:"writes"`
	}
	if err := json.Unmarshal(r.Pieces(), &header); err != nil {
		r.Fail("its header: %v", err)
	}

	var labels ringLabels
	for i, label := range header.Tensors {
		// The rows of the last batch are no part of the model, nor are the statistics of a graph that evaluates.
		elements := r.pieces()
		if strings.HasPrefix(label, "the input ") || strings.HasPrefix(label, "a copy of ") {
			continue
		}

		v, ok := labels.parse(label, elements)
		if !ok {
			r.Fail("it has a tensor of an unknown kind: %q", label)
		}
		v.columnMajor = slices.Contains(header.ColumnMajor, i)
		m.values = append(m.values, v)
	}

	for i := range header.Solvers {
		m.others = append(m.others, value{label: fmt.Sprint("solver ", i+1), elements: r.pieces()})
	}
	for _, name := range header.Variables {
		m.others = append(m.others, value{label: keptLabel(name), elements: r.pieces()})
	}
	for _, write := range header.Writes {
		if write.Label != "" {
			m.addWritten(write, r.pieces())
		}
	}
	return m
}

// A ringWrite describes, in version 1, something to which the body of a loop writes. The state has a value for it if it has a label.
type ringWrite struct {
	Label string `json:"label"`
	// Tensor is set if the value replaces that of a tensor, which is from the start of the call of Batches.
	Tensor *int `json:"tensor"`
}

func (m *storedModel) addWritten(write ringWrite, elements *io.SectionReader) {
	if at := write.Tensor; at != nil && *at >= 0 && *at < len(m.values) {
		m.values[*at].elements = elements
		return
	}

	if v, isTensor := new(ringLabels).parse(write.Label, elements); isTensor {
		m.values = append(m.values, v)
	} else if at := slices.IndexFunc(m.others, func(v value) bool { return v.label == write.Label }); at >= 0 {
		m.others[at].elements = elements
	}
}

// localWeights reads the format of local.Model.Save. Both of its versions end with the weights.
func (r reader) localWeights() []value {
	r.Uint(4) // the magic
	if version := r.Uint(2); version > 2 {
		r.Fail("it has format version %d, but this build reads up to version 2", version)
	}
	r.Uint(2) // padding

	shape := []int{int(r.Uint(8))}
	length, fits := bytesOf(shape, 4, r.saved.Size()-r.position())
	if !fits {
		r.Fail("it is too short for %d weights", shape[0])
	}
	elements := io.NewSectionReader(r.saved, r.saved.Size()-length, length)
	return []value{{label: "weights", typeName: "F32", shape: shape, elements: elements, isJoined: true}}
}

func sectionOf(b []byte) *io.SectionReader {
	return io.NewSectionReader(bytes.NewReader(b), 0, int64(len(b)))
}

// bytesOf returns the size of a tensor whose elements have size bytes, if the shape is valid and the size within limit.
func bytesOf(shape []int, size, limit int64) (length int64, fits bool) {
	if slices.ContainsFunc(shape, func(n int) bool { return n < 0 }) {
		return 0, false
	}
	if slices.Contains(shape, 0) {
		return 0, true
	}

	length = size
	for _, n := range shape {
		if length > limit/int64(n) {
			return 0, false
		}
		length *= int64(n)
	}
	return length, length <= limit
}
