package weights

// This file decides which preprocessing Write stores.

// Preprocessed makes Write store the preprocessing of the model, or none if p is nil. For a set of package data, pass
// set.Preprocessing(). Anyone who gets the file can read the categories and statistics in p.
//
// Without this option, tensors that Read has filled keep the preprocessing of their file as long as their values are
// unchanged. So a model keeps it when it is converted to another Form.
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
