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
// isDecoded is set if Config.Load has taken the preprocessing from the file.
func (v *version) loadPreprocessing(c Config, contents []byte, isDecoded bool) (err error) {
	metadata := metadataOf(contents)
	p := v.model.Preprocessing
	if p != nil {
		_, err = p.Record()
	} else {
		p, err = preprocessing.Of(metadata)
	}
	v.preprocessing = p
	v.publishes = v.model.Preprocessing != nil || c.Preprocess != 0

	switch {
	case err != nil || (c.Preprocess == Elsewhere && v.model.Preprocessing == nil):
		return err
	case p == nil && metadata[preprocessing.MissingKey] != "":
		return fmt.Errorf("the model needs scaling, which its file lacks: %s. Set Model.Preprocessing, for package data to set.Preprocessing(), "+
			"or save the model with weights.Preprocessed. If your program or its clients scale the samples, set Config.Preprocess to serve.Elsewhere", metadata[preprocessing.MissingKey])
	case p == nil && c.Preprocess == InServer:
		return errors.New("the file has no preprocessing (scaling, columns and classes) for Config.Preprocess: save it with weights.Preprocessed, or set Model.Preprocessing")
	case p == nil:
		return nil
	}

	isChosen := v.publishes
	if reason := v.mayScaleTwice(metadata, isDecoded); !isChosen && preprocessing.Scales(p) && reason != "" {
		return fmt.Errorf("the model needs scaling, and the server cannot tell whether that is done already, because %s. "+
			"Set Config.Preprocess to serve.InServer if the model gets raw samples, or to serve.Elsewhere if your program or its clients scale them", reason)
	}
	if err := v.checkTensors(p); err != nil {
		if !isChosen && !preprocessing.Scales(p) {
			return nil // the model has inputs of its own making, and no number is wrong
		}
		return fmt.Errorf("%w; if your program or its clients preprocess the samples, set Config.Preprocess to serve.Elsewhere", err)
	}

	v.preprocesses = true
	if len(p.Columns) > 0 {
		elements := int(min(c.MaxBodyBytes/protocol.ElementBytes, protocol.MaxElements))
		v.text = &protocol.TextInput{Columns: len(p.Columns), MaxRows: elements / p.Width(), Encode: p.Encode}
	}
	return nil
}

// metadataOf returns the metadata of a model file, or nil if it has another format: Config.Load may decode any.
func metadataOf(contents []byte) map[string]string {
	f, err := safetensors.New(bytes.NewReader(contents), int64(len(contents)), "the model")
	if err != nil {
		return nil
	}
	return f.Metadata()
}

// mayScaleTwice returns the reason why the program or its clients may apply the file's preprocessing themselves, or "".
func (v *version) mayScaleTwice(metadata map[string]string, isDecoded bool) string {
	switch {
	case v.model.Prepare != nil:
		return "Model.Prepare may change the inputs"
	case isDecoded:
		return "Config.Load calls weights.PreprocessingOf"
	case !preprocessing.IsAutomatic(metadata):
		return "the file was saved by ringrun 0.7.0 or earlier, or without the option weights.Preprocessed"
	}
	return ""
}

// checkTensors returns an error if p does not fit the first input and the first output.
func (v *version) checkTensors(p *preprocessing.Preprocessing) error {
	input, output := v.signature.Inputs[0], v.signature.Outputs[0]
	switch {
	case len(p.Shape) == 3 && len(input.Shape[1:]) == 3 && p.Shape[0] > 1 && input.Shape[1] != p.Shape[0]:
		return fmt.Errorf("the preprocessing has the shape %v, with the channels first, but the first input is %v", p.Shape, input)
	case p.Width() != input.Width():
		return fmt.Errorf("the preprocessing yields %d numbers for a sample, but the first input is %v", p.Width(), input)
	case len(p.Targets) > 0 && len(p.Targets) != output.Width():
		return fmt.Errorf("the preprocessing has %d targets, but the first output is %v", len(p.Targets), output)
	}
	return nil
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
