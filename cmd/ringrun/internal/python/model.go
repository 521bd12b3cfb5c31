package python

import (
	"fmt"
	"io"
	"runtime/debug"
	"slices"
	"unsafe"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/elastic/loop/array"
	"github.com/ringrun/ringrun/elastic/loop/state"
)

// A layout says where the script keeps its tensors. The parameters are in the weightsFile, the rest in the shared memory:
//
//	+----------------+-------------------+----------------+------------------------------------+
//	| buffers that   | buffers, averaged | buffers, own   | free: gradients and what else the  |
//	| are not vectors| over all peers    | of this peer   | Adapter allocates                  |
//	+----------------+-------------------+----------------+------------------------------------+
type layout struct {
	Trained, Frozen []tensor
	Buffers, Own    tensor     // as one vector of float64; no shape if there are none
	Free            int        // offset
	Rounding        uint32     // equal on processors that round alike
	Versions        string     // of torch and Python
	Weights, Socket int        // descriptors of the weightsFile
	Host            *hostNeeds // nil if the model cannot be shared

	Catalog   []elastic.CatalogEntry // see catalog.py
	Constants constants              // nil without a named set
}

// A tensor is a part of the shared memory. A frozen one may have any type; its bytes count as float32.
type tensor struct {
	Name  string
	Shape []int
	Size  int // bytes of an element
	At    int
	Rows  *int // for an embedding with sparse gradients the offset of their rows: see table

	Parameter bool // it is in the weightsFile
}

func (t tensor) param() adapter.Param {
	return adapter.Param{Name: t.Name, Shape: t.Shape, Size: t.Size}
}

// A model is the adapter.Framework of a script.
type model struct {
	script  *script
	adapter *adapter.Adapter
	mem     []byte
	free    int
	weights []array.Array // trained, then frozen, then the averaged buffers
	buffers *buffers      // nil if there are none
	tables  []table

	isParameter []bool // for each of the weights

	objection string // see hostNeeds

	staged bool      // since its last request the script has put all weights into the shared memory
	side   int       // the buffer that has the means
	rates  []float64 // of the eldest peer; nil: those of this one
	votes  []float64 // see Votes
	sums   []float64 // what the script adds up over the batch, as it has sent them
	copied bool      // a state was saved or loaded, and its copies are garbage now
}

// newModel returns the model, and its description for the Adapter.
func newModel(s *script, mem []byte, l *layout) (m *model, c adapter.Config, err error) {
	if s.weights.Memory, err = mapMemory(l.Weights); err != nil {
		return nil, c, fmt.Errorf("the weights of the script: %w", err)
	}
	s.weights.socket = l.Socket

	m = &model{script: s, mem: mem, free: l.Free}
	frozen := l.Frozen
	if len(l.Buffers.Shape) > 0 {
		frozen = append(slices.Clone(frozen), l.Buffers)
	}
	for i, t := range slices.Concat(l.Trained, frozen) {
		if len(t.Name) > state.MaxName || len(t.Shape) > adapter.MaxDims {
			return nil, c, fmt.Errorf("parameter %q: expected a name of at most %d bytes, and at most %d dimensions", t.Name, state.MaxName, adapter.MaxDims)
		}
		m.isParameter = append(m.isParameter, t.Parameter)
		if m.weights = append(m.weights, m.array(t)); i < len(l.Trained) {
			c.Params = append(c.Params, t.param())
			m.addTable(i, t)
		} else {
			c.Frozen = append(c.Frozen, t.param())
		}
	}
	if len(l.Buffers.Shape) > 0 {
		m.buffers = newBuffers(m.array(l.Buffers).F64, m.array(l.Own).F64)
	}
	return m, c, nil
}

func (m *model) array(t tensor) array.Array {
	memory := m.mem
	if t.Parameter {
		memory = m.script.weights.Bytes
	}
	return array.Over(memory[t.At:][:t.param().Len()*t.Size], t.Size)
}

// alloc takes memory from the free part, which the script has made large enough. Its pages exist once they are used.
func (m *model) alloc(bytes int) []byte {
	const align = 4096
	at := (m.free + align - 1) / align * align
	m.free = at + bytes
	return m.mem[at:m.free:m.free]
}

// homes allocates the two buffers of each gradient, and returns their offsets.
func (m *model) homes() [][2]int {
	all := make([][2]int, len(m.adapter.Params))
	for i := range all {
		for side, home := range m.adapter.Homes(i) {
			all[i][side] = int(uintptr(unsafe.Pointer(&vector(home).Bytes()[0])) - uintptr(unsafe.Pointer(&m.mem[0])))
		}
	}
	return all
}

func vector(a array.Array) allreduce.Vector {
	if a.F64 != nil {
		return allreduce.Of(a.F64)
	}
	return allreduce.Of(a.F32)
}

// Weights returns the shared memory of a tensor.
func (m *model) Weights(i int) (array.Array, error) { return m.weights[i], m.stage() }

// stage makes the script put the weights of the last step into the shared memory. It may keep some elsewhere, as on
// a GPU, or have changed them since.
func (m *model) stage() error {
	if m.staged {
		return nil
	}
	_, err := m.script.order(answer{Order: "stage"})
	m.staged = err == nil
	return err
}

// release is called before the script computes again. It reports whether the script must take its weights back.
func (m *model) release() bool {
	m.dropGarbage()
	staged := m.staged
	m.staged = false
	return staged
}

// writeWeights writes the bytes of all weights, as they are in the shared memory. Any goroutine may call it.
func (m *model) writeWeights(w io.Writer, except map[int]bool) error {
	for i, a := range m.weights {
		if except[i] {
			continue
		}
		if _, err := w.Write(a.Bytes()); err != nil {
			return err
		}
	}
	return nil
}

// readWeights is the reverse of writeWeights.
func (m *model) readWeights(r io.Reader, except map[int]bool) error {
	if err := m.stage(); err != nil {
		return err
	}
	for i, a := range m.weights {
		if except[i] {
			continue
		}
		if _, err := io.ReadFull(r, a.Bytes()); err != nil {
			return fmt.Errorf("the weights of the run: %w", err)
		}
	}
	return nil
}

// Gradient returns the buffer to which the script has written.
func (m *model) Gradient(i int) (a array.Array, home bool, err error) {
	return m.adapter.Home(i), true, nil
}

// KeepsGradients reports whether the script wants the gradients of the step that it has abandoned; see salvage.py.
func (m *model) KeepsGradients() bool { return m.script.request.Keeps }

// Show notes where the means are.
func (m *model) Show(_, side int) { m.side = side }

// Keep encodes the state of the optimizers, and of what else the script keeps.
func (m *model) Keep(e *state.Encoder) error {
	m.copied = true
	return e.Pieces(m.script.state)
}

// Take decodes it. The script holds it back until its loop is at the place of that state.
func (m *model) Take(d *state.Decoder) (take func() error) {
	kept := d.EachPiece()
	return func() error {
		m.copied = true
		_, err := m.script.order(answer{Order: "set"}, kept...)
		return err
	}
}

// dropGarbage returns the copies of a large state to the system. Steps allocate so little that the next
// collection would be minutes away.
func (m *model) dropGarbage() {
	const large = 64 << 20 // of the shared memory, which has room for three times the model
	if m.copied && len(m.mem) > large {
		go debug.FreeOSMemory()
	}
	m.copied = false
}

// Numbers returns the learning rates of this peer.
func (m *model) Numbers() []float64 { return m.script.request.Rates }

// Use notes the learning rates that count in this step.
func (m *model) Use(rates []float64, mine bool) {
	if !mine && !slices.Equal(rates, m.Numbers()) {
		m.rates = rates
	}
}

// Votes returns the result of ballot.votes, followed by the script's sums.
func (m *model) Votes() []float64 { return m.votes }

// Counted receives the total of the Votes of all peers.
func (m *model) Counted(sums []float64) { copy(m.votes, sums) }

// splitVotes returns the two parts of Votes, or of their total.
func (m *model) splitVotes(votes []float64) (ballots, sums []float64) {
	end := len(votes) - len(m.sums)
	return votes[:end], votes[end:]
}
