package saved

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

// A script stores its optimizers and its declared state as a line of JSON, followed by the tensors that the line refers
// to. Each container is an object with one key, its kind; see serial.py and storable.py.

// addDeclared adds the leaves of that structure under their paths.
func (s *State) addDeclared(packed *io.SectionReader) error {
	line, err := bufio.NewReader(packed).ReadBytes('\n')
	if err != nil {
		return err
	}
	var head struct {
		Parts             map[string]any         // of a Replica
		Settings, Moments struct{ Tuple [2]any } // of ringrun.join
		Tensors           [][2]json.RawMessage
	}
	if err := json.Unmarshal(withoutNonFinite(line), &head); err != nil {
		return err
	}

	if head.Parts == nil {
		head.Parts = map[string]any{
			"param_groups":          head.Settings.Tuple[0],
			"kept":                  head.Settings.Tuple[1],
			"optimizer":             head.Moments.Tuple[0],
			"accumulated gradients": head.Moments.Tuple[1],
		}
	}

	w := declaredWalk{state: s, tensors: locateTensors(packed, int64(len(line)), head.Tensors)}
	for _, name := range slices.Sorted(maps.Keys(head.Parts)) {
		w.visit(name, head.Parts[name])
	}
	if len(w.tensors) < len(head.Tensors) {
		s.addOpaque("the declared state", packed)
	}
	return nil
}

type declaredWalk struct {
	state   *State
	tensors []value
}

func (w declaredWalk) visit(path string, encoded any) {
	container, isContainer := encoded.(map[string]any)
	if !isContainer {
		w.state.Scalars[path] = encoded
		return
	}

	for kind, content := range container {
		switch kind {
		case "tensor":
			w.visitTensor(path, content)
		case "numpy":
			w.visit(path, lastOf(content))
		case "dict", "OrderedDict", "Counter":
			w.visitPairs(path, content)
		case "defaultdict":
			w.visitPairs(path, lastOf(content))
		case "deque":
			w.visitItems(path, lastOf(content))
		case "list", "tuple":
			w.visitItems(path, content)
		case "sparse": // equal tensors may list their rows differently
		default:
			w.state.Scalars[path] = fmt.Sprint(content)
		}
	}
}

// lastOf returns the items of a container that lists its settings first.
func lastOf(content any) any {
	if list, _ := content.([]any); len(list) > 0 {
		return list[len(list)-1]
	}
	return content
}

func (w declaredWalk) visitTensor(path string, number any) {
	if i, isNumber := number.(float64); isNumber && i >= 0 && i < float64(len(w.tensors)) {
		v := w.tensors[int(i)]
		t, _ := typeNamed(v.typeName)
		w.state.Tensors = append(w.state.Tensors, partOf(safetensors.Tensor{Name: path, Type: t.name, Shape: v.shape}, v.elements))
	}
}

func (w declaredWalk) visitPairs(path string, content any) {
	pairs, _ := content.([]any)
	for _, each := range pairs {
		if pair, _ := each.([]any); len(pair) == 2 {
			w.visit(fmt.Sprintf("%s.%v", path, pair[0]), pair[1])
		}
	}
}

// fewItems is the longest list whose numbers each get a name.
const fewItems = 4

func (w declaredWalk) visitItems(path string, content any) {
	items, _ := content.([]any)
	var numbers []byte
	for _, item := range items {
		if x, isNumber := item.(float64); isNumber {
			numbers = binary.LittleEndian.AppendUint64(numbers, math.Float64bits(x))
		}
	}

	if len(items) > fewItems && len(numbers) == 8*len(items) {
		tensor := safetensors.Tensor{Name: path, Type: safetensors.F64, Shape: []int{len(items)}}
		w.state.Tensors = append(w.state.Tensors, partOf(tensor, sectionOf(numbers)))
		return
	}
	for i, item := range items {
		w.visit(fmt.Sprint(path, ".", i), item)
	}
}
