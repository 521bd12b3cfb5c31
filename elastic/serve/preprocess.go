package serve

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/ringrun/ringrun/elastic/internal/preprocessing"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/serve/internal/protocol"
)

// A PreprocessMode selects where the preprocessing of a model file is applied; see [Config.Preprocess].
type PreprocessMode int

const (
	// InServer applies the preprocessing to the first input and the first output, so clients send raw samples.
	// A model without preprocessing is refused.
	InServer PreprocessMode = iota + 1

	// Elsewhere leaves the preprocessing to the clients, or to the functions of the Model.
	Elsewhere
)

// loadPreprocessing finds the preprocessing of a version, and checks it against the tensors if the server applies it.
func (v *version) loadPreprocessing(c Config, contents []byte) (err error) {
	p := v.model.Preprocessing
	v.preprocesses = p != nil || c.Preprocess == InServer
	switch {
	case p != nil:
		_, err = p.Record()
	case c.Preprocess != 0:
		p, err = storedPreprocessing(contents)
	}
	v.preprocessing = p

	input, output := v.signature.Inputs[0], v.signature.Outputs[0]
	switch {
	case err != nil || !v.preprocesses:
		return err
	case p == nil:
		return errors.New("the file has no preprocessing (scaling, columns and classes) for Config.Preprocess: save it with weights.Preprocessed, or set Model.Preprocessing")
	case len(p.Shape) == 3 && len(input.Shape[1:]) == 3 && p.Shape[0] > 1 && input.Shape[1] != p.Shape[0]:
		return fmt.Errorf("the preprocessing has the shape %v, with the channels first, but the first input is %v", p.Shape, input)
	case p.Width() != input.Width():
		return fmt.Errorf("the preprocessing yields %d numbers for a sample, but the first input is %v", p.Width(), input)
	case len(p.Targets) > 0 && len(p.Targets) != output.Width():
		return fmt.Errorf("the preprocessing has %d targets, but the first output is %v", len(p.Targets), output)
	}

	if len(p.Columns) > 0 {
		elements := int(min(c.MaxBodyBytes/protocol.ElementBytes, protocol.MaxElements))
		v.text = &protocol.TextInput{Columns: len(p.Columns), MaxRows: elements / p.Width(), Encode: p.Encode}
	}
	return nil
}

// storedPreprocessing returns the preprocessing in a model file, or nil.
func storedPreprocessing(contents []byte) (*preprocessing.Preprocessing, error) {
	f, err := safetensors.New(bytes.NewReader(contents), int64(len(contents)), "the model")
	if err != nil {
		return nil, nil // Config.Load may decode any format
	}
	return preprocessing.Of(f.Metadata())
}

// hasScaling reports whether the model in a file is known to compute wrong results from raw numbers.
func hasScaling(contents []byte) bool {
	p, _ := storedPreprocessing(contents) // a server that does not use the preprocessing also accepts a damaged one
	if p == nil {
		return false
	}

	isScaled := func(c preprocessing.Column) bool { return c.Origin != 0 || c.Scaling != preprocessing.Scaling{} }
	return p.Pixels != preprocessing.PixelRange{} || len(p.Scaling)+len(p.Targets) > 0 || slices.ContainsFunc(p.Columns, isScaled)
}

// changedMeaning names a difference between two versions that changes the meaning of requests or responses, or
// returns "". The scaling may differ, because the server applies it.
func changedMeaning(old, next *version) string {
	sameColumn := func(a, b preprocessing.Column) bool {
		return a.Name == b.Name && a.Unit == b.Unit && slices.Equal(a.Categories, b.Categories)
	}

	a, b := old.preprocessing, next.preprocessing
	switch {
	case old.preprocesses != next.preprocesses:
		return "preprocessing"
	case !next.preprocesses:
		return ""
	case !slices.EqualFunc(a.Columns, b.Columns, sameColumn):
		return "columns, units or categories"
	case a.Pixels != b.Pixels || !slices.Equal(a.Shape, b.Shape):
		return "pixel range or shape"
	case a.Label != b.Label || !slices.Equal(a.Classes, b.Classes):
		return "label or classes"
	}
	return ""
}

// decode parses a request, and preprocesses its first input.
func (v *version) decode(body []byte, jsonLength string) (*protocol.Request, error) {
	signature := v.signature
	signature.Text = v.text
	request, err := signature.Decode(body, jsonLength)
	if err != nil || !v.preprocesses || request.FromText {
		return request, err
	}

	if err := v.preprocessing.Apply(request.Inputs[0]); err != nil {
		return nil, fmt.Errorf("input %q: %w", signature.Inputs[0].Name, err)
	}
	return request, nil
}
