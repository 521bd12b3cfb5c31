package weights

import "github.com/ringrun/ringrun/elastic/safetensors"

// Planned is for adapters: it describes a tensor as Write would store it.
type Planned struct {
	safetensors.Tensor

	// Index is the position of the tensor in the model.
	Index int

	// Strides are the distances between its elements in memory, for each dimension. They are nil for row-major order.
	Strides []int
}

// Plan is for adapters: it returns the tensors and the metadata that Write would store. It ignores the option In.
func Plan(model []Tensor, opts ...Option) (tensors []Planned, metadata map[string]string, err error) {
	o := newOptions(opts)
	placed, err := o.place(model)
	if err != nil {
		return nil, nil, err
	}
	if err := o.notePreprocessing(model); err != nil {
		return nil, nil, err
	}

	for _, p := range placed {
		planned := Planned{Tensor: p.info(), Index: p.index}
		if p.matrix() {
			planned.Strides = p.strides
		}
		if !p.except {
			tensors = append(tensors, planned)
		}
	}
	return tensors, o.notes, nil
}
