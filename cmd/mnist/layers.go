package main

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// The mapping between the tensors of a safetensors file and the model's parameters, for -load and -save.
// -save uses the names of a PyTorch nn.Sequential. -load accepts any names: it infers the order of the
// layers from their shapes.

// A layer describes one layer in a file. PyTorch stores it as NAME.weight, of shape [out, in] or
// [out, in, 3, 3], and NAME.bias.
type layer struct {
	name       string
	param      string // the parameters in the graph are called "w"+param and "b"+param
	shape      []int
	weight     string // the name of the weight tensor
	transposed bool   // the file has it as [in, out]
	noBias     bool
	pruned     bool
}

// maxConvLayers is the maximum number of convolutional layers: each halves the side of the image.
const maxConvLayers = 4

// layers returns the layers of a model, named as in the same nn.Sequential: Conv2d(…, 3, padding=1),
// ReLU and MaxPool2d(2), then Flatten; Linear and ReLU.
func (s shape) layers() []layer {
	var all []layer
	in, at := 1, 0
	for i, n := range s.channels {
		all = append(all, layer{name: fmt.Sprint(at), weight: fmt.Sprint(at, ".weight"), param: fmt.Sprint("c", i), shape: []int{n, in, 3, 3}})
		in, at = n, at+3
	}
	if in = s.inputs(); len(s.channels) > 0 {
		at++
	}
	for i, n := range append(slices.Clone(s.hidden), classes) {
		all = append(all, layer{name: fmt.Sprint(at), weight: fmt.Sprint(at, ".weight"), param: fmt.Sprint(i), shape: []int{n, in}})
		in, at = n, at+2
	}
	return all
}

// inputs returns the input width of the first dense layer.
func (s shape) inputs() int {
	n := len(s.channels)
	if n == 0 {
		return imageBytes
	}
	return s.channels[n-1] * (side >> n) * (side >> n)
}

// readLayers returns the layers in a file, whatever their names: in the order in which their shapes fit
// together, or else in that of the numbers in their names, convolutions first.
func readLayers(path string) ([]layer, error) {
	f, err := safetensors.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	biased := make(map[string]bool)
	var layers []layer
	for _, t := range weights.List(f) {
		name, last := splitName(t.Name)
		switch {
		case last == "bias":
			biased[name] = true
		case last != "weight" && last != "kernel" && len(t.Shape) < 3 && t.Len() < 2: // skip counters and empty tensors
		case len(t.Shape) != 2 && len(t.Shape) != 4 || t.Len() == 0:
			return nil, fmt.Errorf("%s: tensor %v is no weight of a layer that mnist has: see its -model and -hidden", path, t)
		case len(t.Shape) == 4 && (t.Shape[2] != 3 || t.Shape[3] != 3):
			return nil, fmt.Errorf("%s: filters %q are %v, want [out in 3 3], as PyTorch has them", path, t.Name, t.Shape)
		default:
			if last != "weight" && last != "kernel" {
				name = t.Name
			}
			layers = append(layers, layer{name: name, weight: t.Name, shape: t.Shape, pruned: t.Form.Keep > 0})
		}
	}
	if len(layers) == 0 {
		return nil, fmt.Errorf("%s has no layers", path)
	}
	for i, l := range layers {
		layers[i].noBias = !biased[l.name]
		delete(biased, l.name)
	}
	for name := range biased {
		return nil, fmt.Errorf("%s: the bias of %q belongs to no weight: want both under one name", path, name)
	}
	slices.SortFunc(layers, func(a, b layer) int {
		return cmp.Or(cmp.Compare(len(b.shape), len(a.shape)), strings.Compare(sortable(a.name), sortable(b.name)))
	})
	for _, all := range [][]layer{layers, transposed(layers)} {
		if all, ok := orderByShape(all); ok {
			return all, nil
		}
	}
	return layers, nil
}

// splitName splits "fc1.weight" into "fc1" and "weight".
func splitName(tensor string) (layer, last string) {
	if i := strings.LastIndexAny(tensor, "./"); i >= 0 {
		return tensor[:i], tensor[i+1:]
	}
	return tensor, ""
}

// transposed turns the shapes of dense layers from [in, out], as in Keras and Flax, into those of PyTorch.
func transposed(layers []layer) []layer {
	all := slices.Clone(layers)
	for i, l := range all {
		if len(l.shape) == 2 {
			all[i].shape, all[i].transposed = []int{l.shape[1], l.shape[0]}, true
		}
	}
	return all
}

// orderByShape orders layers so that the inputs of each are the outputs of the one before, and the last has
// 10 outputs. Of several that could come next it takes the first. ok is false if layers are left over.
func orderByShape(layers []layer) (all []layer, ok bool) {
	s, left := shape{}, slices.Clone(layers)
	for in := 1; len(left) > 0; {
		dims, next := len(left[0].shape), -1
		if dims == 2 && len(all) == len(s.channels) { // the first dense layer
			in = s.inputs()
		}
		for i, l := range left {
			if len(l.shape) == dims && l.shape[1] == in && (next < 0 || left[next].shape[0] == classes) {
				next = i
			}
		}
		if next < 0 {
			return nil, false
		}
		if in = left[next].shape[0]; dims == 4 {
			s.channels = append(s.channels, in)
		}
		all, left = append(all, left[next]), slices.Delete(left, next, next+1)
	}
	return all, true
}

var digits = regexp.MustCompile(`[0-9]+`)

// sortable pads the numbers in a name, so that 10 sorts after 9.
func sortable(name string) string {
	return digits.ReplaceAllStringFunc(name, func(n string) string { return fmt.Sprintf("%20s", n) })
}

// shapeOf returns the shape of the model that has these layers.
func shapeOf(layers []layer) (s shape, err error) {
	for _, l := range layers {
		if len(l.shape) == 4 {
			s.channels = append(s.channels, l.shape[0])
		} else {
			s.hidden = append(s.hidden, l.shape[0])
		}
	}
	if len(s.hidden) == 0 || s.hidden[len(s.hidden)-1] != classes {
		return s, fmt.Errorf("its last layer does not have the %d outputs of digits", classes)
	}
	s.hidden = s.hidden[:len(s.hidden)-1]
	if len(s.channels) > maxConvLayers {
		return s, fmt.Errorf("%d layers of filters, at most %d", len(s.channels), maxConvLayers)
	}
	for i, l := range s.layers() {
		if !slices.Equal(l.shape, layers[i].shape) {
			return s, fmt.Errorf("layer %q is %v, and where it stands a model of mnist has %v", layers[i].name, layers[i].shape, l.shape)
		}
	}
	return s, nil
}

// matching returns the options that map the parameters of a model to the tensors of a file, and how many
// of its layers are missing there or have another shape. Those keep their initial weights.
func matching(model, file []layer) (opts []weights.Option, missing int) {
	names := make(map[string]string)
	for i, l := range model {
		w, b := "w"+l.param, "b"+l.param
		if i >= len(file) || !slices.Equal(l.shape, file[i].shape) {
			opts = append(opts, weights.Except(w, b))
			missing++
			continue
		}
		names[w], names[b] = file[i].weight, file[i].name+".bias"
		if len(l.shape) == 2 && !file[i].transposed {
			opts = append(opts, weights.Transposed(w))
		}
		if file[i].noBias {
			opts = append(opts, weights.Except(b))
		}
	}
	return append(opts, weights.Partly(), weights.Names(names), weights.Vectors()), missing
}
