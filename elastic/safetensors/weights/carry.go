package weights

import (
	"fmt"
	"os"
	"sync"

	"github.com/ringrun/ringrun/elastic/internal/preprocessing"
)

// This file decides which preprocessing Write stores.

// Preprocessed makes Write store the preprocessing of the model, or none if p is nil. For a set of package data, pass
// set.Preprocessing(). Anyone who gets the file can read the categories and statistics in p.
//
// Without this option, tensors that Read has filled keep the preprocessing of their file as long as their values are
// unchanged. So a model keeps it when it is converted to another Form. The package comment describes other models.
func Preprocessed(p *Preprocessing) Option {
	return func(o *options) {
		o.preprocessing = p
		o.declared = true
	}
}

// DefaultPreprocessing is for adapters, such as the bridge. Write calls record unless the program has declared a
// preprocessing. record returns a result of [Preprocessing.Record], or "" for none.
func DefaultPreprocessing(record func() string) Option {
	return func(o *options) { o.defaultRecord = record }
}

// notePreprocessing sets the entry PreprocessingKey of o.notes.
func (o options) notePreprocessing(model []Tensor) (err error) {
	text := o.notes[PreprocessingKey]
	switch {
	case o.preprocessing != nil:
		text, err = o.preprocessing.Record()
	case o.declared:
		text = ""
	case text != "": // the program has copied the metadata of another file
	case o.defaultRecord != nil:
		text = o.defaultRecord()
	default:
		text = carriedRecord(model)
	}

	delete(o.notes, PreprocessingKey)
	if text != "" {
		o.notes[PreprocessingKey] = text
	}
	return err
}

// noteScaling is called after notePreprocessing. If that has found none, and the program uses scaled data, the file gets
// the scaling of that data, or a mark that makes a server refuse it. The weights are written in any case.
func (o options) noteScaling(path string) {
	if o.notes[PreprocessingKey] != "" {
		delete(o.notes, preprocessing.MissingKey) // the program may have copied the metadata of another file
		return
	}

	record, reason := preprocessing.Process.Scaling()
	switch {
	case o.declared:
		preprocessing.Process.MarkMissing(o.notes, "it was saved with weights.Preprocessed(nil)")
	case record != "":
		o.notes[PreprocessingKey] = record
		delete(o.notes, preprocessing.MissingKey)
	case reason != "":
		o.notes[preprocessing.MissingKey] = reason
		reportMissing.Do(func() {
			fmt.Fprintf(os.Stderr, "weights: %s is saved without its scaling, so a server will refuse it: %s. "+
				"Pass weights.Preprocessed, with the preprocessing or with nil\n", path, reason)
		})
	}
}

// reportMissing keeps a program that saves in every epoch from repeating the message.
var reportMissing sync.Once

// A lastRead describes the file from which a tensor was last filled. It is zero if that file had no preprocessing.
type lastRead struct {
	record  string
	tensors int    // number of weights in the file
	hash    uint64 // of this tensor's values
}

// rememberRecord attaches the preprocessing of a file to the tensors that were filled from it.
func rememberRecord(filled []placed, record string, tensors int) {
	for _, p := range filled {
		switch {
		case p.read == nil:
		case record == "":
			*p.read = lastRead{}
		default:
			*p.read = lastRead{record, tensors, p.memory.Hash()}
		}
	}
}

// carriedRecord returns the preprocessing of the file whose weights the model has, or "". A model with changed weights
// may have been trained on other data.
func carriedRecord(model []Tensor) string {
	if len(model) == 0 || model[0].read == nil || model[0].read.record == "" {
		return ""
	}

	record := model[0].read.record
	for _, t := range model {
		if t.read == nil || *t.read != (lastRead{record, len(model), t.memory.Hash()}) {
			return ""
		}
	}
	return record
}
