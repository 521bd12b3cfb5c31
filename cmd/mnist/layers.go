package main

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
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
	bias       string // the name of the bias tensor; "" if there is none
	transposed bool   // the file has it as [in, out]
	pruned     bool
	unreadable error // why the weight cannot be read; this matters only if the model has the layer
}

// maxConvLayers is the maximum number of convolutional layers: each halves the side of the image.
const maxConvLayers = 4

// layers returns the layers of a model, named as in the same nn.Sequential: Conv2d(…, 3, padding=1),
// ReLU and MaxPool2d(2), then Flatten; Linear and ReLU.
func (s shape) layers() []layer {
	var all []layer
	in, at := 1, 0
	for i, n := range s.channels {
		all = append(all, sequential(at, fmt.Sprint("c", i), n, in, 3, 3))
		in, at = n, at+3
	}
	if in = s.inputs(); len(s.channels) > 0 {
		at++
	}
	for i, n := range append(slices.Clone(s.hidden), classes) {
		all = append(all, sequential(at, fmt.Sprint(i), n, in))
		in, at = n, at+2
	}
	return all
}

// sequential returns the layer at an index of an nn.Sequential.
func sequential(at int, param string, shape ...int) layer {
	name := fmt.Sprint(at)
	return layer{name: name, weight: name + ".weight", bias: name + ".bias", param: param, shape: shape}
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
	return layersOf(f)
}

// layersOf is readLayers for an open file.
func layersOf(f *safetensors.File) ([]layer, error) {
	// Keras saves the moments of its optimizer with the model. Tensors with such names are left out, unless they are
	// ordinary layers that make a whole model with the others.
	all := weights.List(f)
	others := slices.DeleteFunc(slices.Clone(all), isOfOptimizer)
	if !slices.ContainsFunc(all, func(t weights.Weight) bool { return isMoment(t, others) }) {
		layers, err := orderedLayers(f, all)
		if err == nil && isModel(layers) {
			return layers, nil
		}
	}
	return orderedLayers(f, others)
}

func isOfOptimizer(t weights.Weight) bool { return strings.HasPrefix(t.Name, "optimizer") }

// isMoment reports whether t is of the optimizer, and is named after one of the parameters or unlike a layer.
func isMoment(t weights.Weight, parameters []weights.Weight) bool {
	namedLikeLayer := certainEnd.MatchString(t.Name) || t.Form.Keep > 0
	namedAfterParameter := slices.ContainsFunc(parameters, func(p weights.Weight) bool { return strings.HasSuffix(t.Name, p.Name) })
	return isOfOptimizer(t) && (namedAfterParameter || !namedLikeLayer)
}

// isModel reports whether the layers make a whole model.
func isModel(layers []layer) bool {
	_, err := shapeOf(layers)
	return err == nil
}

// orderedLayers returns the layers that the tensors make, in the order that readLayers describes.
func orderedLayers(f *safetensors.File, tensors []weights.Weight) ([]layer, error) {
	layers, err := layersIn(f, tensors)
	if err != nil {
		return nil, err
	}
	if len(layers) == 0 {
		return nil, fmt.Errorf("%s has no layers", f.Name())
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

// layersIn returns the layers that the tensors make, each weight with its bias, in no particular order.
func layersIn(f *safetensors.File, all []weights.Weight) (layers []layer, err error) {
	all, biases := takeNamedBiases(all)

	// The largest first: a weight comes before its bias, and before scales that cannot be read.
	slices.SortStableFunc(all, func(a, b weights.Weight) int {
		return cmp.Or(cmp.Compare(b.Len(), a.Len()), cmp.Compare(len(b.Shape), len(a.Shape)))
	})
	for len(all) > 0 {
		t := all[0]
		all = all[1:]
		if isCounter(t) {
			continue
		}
		if err := checkWeight(f, t); err != nil {
			return nil, cmp.Or(firstUnreadable(layers), err) // t may be a part of a form that is not read
		}

		l := layer{name: weightEnd.ReplaceAllString(t.Name, ""), weight: t.Name, bias: biases[t.Name], shape: t.Shape, pruned: t.Form.Keep > 0}
		_, l.unreadable = weights.Elements(f, t.Name)
		if i := biasOf(t.Name, all); i >= 0 && l.bias == "" {
			l.bias = all[i].Name
			all = slices.Delete(all, i, i+1)
		}
		layers = append(layers, l)
	}
	return layers, nil
}

// takeNamedBiases removes each NAME.bias that has a NAME.weight, a NAME.kernel or a NAME beside it. Their names leave
// nothing to guess. It returns the other tensors, and the names of the biases by those of their weights.
func takeNamedBiases(all []weights.Weight) (others []weights.Weight, biases map[string]string) {
	isMatrix := make(map[string]bool)
	for _, t := range all {
		isMatrix[t.Name] = len(t.Shape) > 1
	}

	biases = make(map[string]string)
	for _, t := range all {
		name, isBias := strings.CutSuffix(t.Name, ".bias")
		candidates := []string{name + ".weight", name + ".kernel", name + "/weight", name + "/kernel", name}
		i := slices.IndexFunc(candidates, func(weight string) bool { return isMatrix[weight] })
		if isBias && i >= 0 {
			biases[candidates[i]] = t.Name
		} else {
			others = append(others, t)
		}
	}
	return others, biases
}

// What follows the name of a layer in those of its tensors: "fc1.weight", "dense/kernel:0", "dense/vars/0".
// Names with a certainEnd are used for nothing else, unlike "loss_weight".
var (
	weightEnd  = regexp.MustCompile(`(?i)[./_](weights?|kernel|w|vars[./]0)(:0)?$`)
	biasEnd    = regexp.MustCompile(`(?i)[./_]bias(:0)?$`)
	certainEnd = regexp.MustCompile(`[./](weight|kernel|bias)$`)
)

// isCounter reports whether t is a single number or an empty tensor that belongs to no layer.
func isCounter(t weights.Weight) bool {
	if t.Len() > 1 || len(t.Shape) > 2 || certainEnd.MatchString(t.Name) {
		return false
	}
	isLayerOfOneUnit := t.Len() == 1 && len(t.Shape) == 2 && weightEnd.MatchString(t.Name)
	return !isLayerOfOneUnit
}

// checkWeight returns an error unless t can be the weight of a layer.
func checkWeight(f *safetensors.File, t weights.Weight) error {
	switch {
	case biasEnd.MatchString(t.Name) && (len(t.Shape) < 2 || slices.Contains(t.Shape, t.Len())):
		return fmt.Errorf("%s: the bias of %q has no matching weight: expected the tensors NAME.weight and NAME.bias", f.Name(), biasEnd.ReplaceAllString(t.Name, ""))
	case len(t.Shape) != 2 && len(t.Shape) != 4 || t.Len() == 0:
		return fmt.Errorf("%s: tensor %v is not the weight of a dense or convolutional layer, and is not named as a bias (such as b1 for W1): see -model and -hidden for the supported layers", f.Name(), t)
	case len(t.Shape) == 4 && (t.Shape[2] != 3 || t.Shape[3] != 3):
		return fmt.Errorf("%s: the convolution filters %q have the shape %v, expected PyTorch's layout [out in 3 3]", f.Name(), t.Name, t.Shape)
	}
	return nil
}

// firstUnreadable returns the error of the first layer whose weight is in a form that is not read, or nil.
func firstUnreadable(layers []layer) error {
	for _, l := range layers {
		if l.unreadable != nil {
			return l.unreadable
		}
	}
	return nil
}

// biasOf returns the index of the bias of a weight, or -1. That is a row or column whose name has a word for bias
// in place of one for weight, or else a vector with the next number, as in "dense/vars/1" and "arr_1".
func biasOf(weight string, all []weights.Weight) int {
	weight = strings.ToLower(weight)
	names := []string{weight + ".bias"} // a pruned weight is listed without ".weight"
	for at := range weight {
		for _, w := range []string{"weights", "weight", "kernel", "coefs", "coef", "w"} {
			if rest, ok := strings.CutPrefix(weight[at:], w); ok {
				for _, b := range []string{"biases", "bias", "intercepts", "intercept", "b"} {
					names = append(names, weight[:at]+b+rest)
				}
			}
		}
	}
	if i := slices.IndexFunc(all, func(t weights.Weight) bool {
		return slices.Contains(names, strings.ToLower(t.Name)) && slices.Contains(t.Shape, t.Len())
	}); i >= 0 {
		return i
	}
	stem := strings.TrimRight(weight, "0123456789")
	n, err := strconv.Atoi(weight[len(stem):])
	return slices.IndexFunc(all, func(t weights.Weight) bool {
		return err == nil && len(t.Shape) == 1 && strings.EqualFold(t.Name, stem+strconv.Itoa(n+1))
	})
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
		return s, fmt.Errorf("the model's last layer does not have %d outputs, one for each digit", classes)
	}
	s.hidden = s.hidden[:len(s.hidden)-1]
	if len(s.channels) > maxConvLayers {
		return s, fmt.Errorf("the model has %d convolutional layers, but at most %d are supported", len(s.channels), maxConvLayers)
	}
	for i, l := range s.layers() {
		if !slices.Equal(l.shape, layers[i].shape) {
			return s, fmt.Errorf("layer %q has the shape %v, but its position in the model requires %v", layers[i].name, layers[i].shape, l.shape)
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
		names[w], names[b] = file[i].weight, cmp.Or(file[i].bias, b)
		if len(l.shape) == 2 && !file[i].transposed {
			opts = append(opts, weights.Transposed(w))
		}
		if file[i].bias == "" {
			opts = append(opts, weights.Except(b))
		}
	}
	return append(opts, weights.Partly(), weights.Names(names), weights.Vectors()), missing
}
