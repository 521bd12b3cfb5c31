package serve

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/elastic/internal/preprocessing"
	"github.com/ringrun/ringrun/elastic/serve/internal/batch"
	"github.com/ringrun/ringrun/elastic/serve/internal/protocol"
)

// A Model is a forward function with a description of its tensors.
type Model struct {
	// Inputs and Outputs describe the tensors, at least one of each. Clients depend on them, so a new version
	// with other names or shapes is refused.
	Inputs, Outputs []Tensor

	// Forward computes a batch. inputs[i] has the rows of Inputs[i], one after another. Forward writes the rows of
	// Outputs[i] into outputs[i], which has the right length and is zero. It may overwrite the inputs, and must not keep
	// or replace the slices. The rows come from different clients, and must not influence each other.
	//
	// Calls for one Model never overlap. If Forward returns an error or panics, it is called again with parts of the
	// batch, and only the requests that fail alone get the status 500. So does a request with a NaN or infinite output.
	Forward func(rows int, inputs, outputs [][]float32) error

	// Prepare, if not nil, checks the inputs of one request before they join a batch, and may change their elements.
	// Its error is sent to the client with the status 400. Prepare is called concurrently, after any preprocessing.
	Prepare func(inputs [][]float32) error

	// Sample has one row for each input, with which the server tests Forward before it uses the model. The outputs must
	// be finite. By default all elements are 1.
	Sample [][]float32

	// Preprocessing, if not nil, is applied and published in place of the file's, regardless of Config.Preprocess.
	// Use it for a file that carries none.
	Preprocessing *preprocessing.Preprocessing
}

// A Tensor describes an input or output. Its datatype in the protocol is FP32.
type Tensor struct {
	// Name identifies the tensor in requests and responses.
	Name string

	// Shape is the shape of one row, such as {28, 28}; it is empty for a single number. In requests and responses the
	// number of rows precedes it.
	Shape []int
}

// A version is a Model that has been loaded and tested.
type version struct {
	id        string
	model     Model
	signature protocol.Signature
	batch     batch.Model
	logger    *zap.Logger

	// preprocessing is applied if preprocesses is set, and is in the model's metadata if publishes is. It may be nil.
	preprocessing           *preprocessing.Preprocessing
	preprocesses, publishes bool

	// text is nil unless the server preprocesses a table.
	text *protocol.TextInput

	// sampleTime is the duration of a pass with one row.
	sampleTime time.Duration
}

// loadVersion builds and tests the model in the contents of a file.
func loadVersion(c Config, id string, contents []byte) (_ *version, err error) {
	defer catchPanic(c.Logger, "Load", &err)
	decoded := preprocessing.Process.Decoded()
	m, err := c.Load(contents)
	if err != nil {
		return nil, err
	}
	if m.Forward == nil || len(m.Inputs) == 0 || len(m.Outputs) == 0 {
		return nil, errors.New("a Model needs Inputs, Outputs and Forward")
	}

	v := &version{id: id, model: m, logger: c.Logger}
	v.batch.Forward = v.forward
	if v.signature.Inputs, v.batch.InputWidths, err = describe(m.Inputs); err != nil {
		return nil, err
	}
	if v.signature.Outputs, v.batch.OutputWidths, err = describe(m.Outputs); err != nil {
		return nil, err
	}
	if err := v.loadPreprocessing(c, contents, preprocessing.Process.Decoded() > decoded); err != nil {
		return nil, err
	}

	// The first pass also allocates the model's buffers, so only the second has a typical duration.
	for range 2 {
		began := time.Now()
		if err := v.trySample(); err != nil {
			return nil, fmt.Errorf("test with a sample input: %w", err)
		}
		v.sampleTime = time.Since(began)
	}
	return v, nil
}

// describe validates tensors, and returns their metadata and the number of elements in a row of each.
func describe(tensors []Tensor) (metadata []protocol.Tensor, widths []int, err error) {
	for i, t := range tensors {
		if t.Name == "" || slices.ContainsFunc(tensors[:i], func(other Tensor) bool { return other.Name == t.Name }) {
			return nil, nil, fmt.Errorf("the tensor name %q is empty or used twice", t.Name)
		}

		width := 1
		for _, n := range t.Shape {
			if n < 1 || n > protocol.MaxElements/width {
				return nil, nil, fmt.Errorf("tensor %q has the shape %v, expected the shape of one row with 1 to %d elements", t.Name, t.Shape, protocol.MaxElements)
			}
			width *= n
		}

		metadata = append(metadata, protocol.NewTensor(t.Name, t.Shape...))
		widths = append(widths, width)
	}
	return metadata, widths, nil
}

// trySample computes Model.Sample and checks the outputs.
func (v *version) trySample() error {
	sample := v.model.Sample
	if sample != nil && !slices.EqualFunc(sample, v.batch.InputWidths, func(row []float32, width int) bool { return len(row) == width }) {
		return fmt.Errorf("Model.Sample must have one row for each of the inputs %v", v.signature.Inputs)
	}

	inputs := filledRows(v.batch.InputWidths, 1)
	for i, row := range sample {
		copy(inputs[i], row)
	}

	outputs := filledRows(v.batch.OutputWidths, 0)
	if err := v.forward(1, inputs, outputs); err != nil {
		return err
	}
	return v.checkFinite(outputs)
}

func filledRows(widths []int, value float32) (rows [][]float32) {
	for _, width := range widths {
		rows = append(rows, slices.Repeat([]float32{value}, width))
	}
	return rows
}

// forward calls Model.Forward, and turns a panic or a replaced output slice into an error.
func (v *version) forward(rows int, inputs, outputs [][]float32) (err error) {
	defer catchPanic(v.logger, "Forward", &err)
	passed := slices.Clone(outputs)
	if err := v.model.Forward(rows, slices.Clone(inputs), passed); err != nil {
		return err
	}

	for i, output := range outputs {
		if len(passed[i]) != len(output) || &passed[i][0] != &output[0] {
			return fmt.Errorf("Model.Forward replaced the slice outputs[%d]; it must copy its results into it", i)
		}
	}
	return nil
}

// prepare calls Model.Prepare, if there is one.
func (v *version) prepare(inputs [][]float32) (err error) {
	if v.model.Prepare == nil {
		return nil
	}

	defer catchPanic(v.logger, "Prepare", &err)
	if err := v.model.Prepare(slices.Clone(inputs)); err != nil {
		return badRequest(err)
	}
	return nil
}

func (v *version) checkFinite(outputs [][]float32) error {
	for i, output := range outputs {
		if at := protocol.IndexNonFinite(output); at >= 0 {
			return fmt.Errorf("the model computed %v for element %d of output %q", output[at], at, v.signature.Outputs[i].Name)
		}
	}
	return nil
}

// catchPanic, when deferred, logs a panic of the named function and stores it in *err.
func catchPanic(logger *zap.Logger, function string, err *error) {
	if value := recover(); value != nil {
		*err = fmt.Errorf("%s panicked: %v", function, value)
		logger.Error("recovered from a panic", zap.Error(*err), zap.Stack("stack"))
	}
}
