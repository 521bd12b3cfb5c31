package torchfile

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"strconv"
	"strings"
)

// A sharing selects the paths under which a shared container is listed.
type sharing int

const (
	everyPath sharing = iota
	firstPath
)

// The budget of a walk is roughly the memory of its result, in bytes.
const (
	baseBudget           = 16 << 20
	budgetPerInstruction = 256
	costPerValue         = 32
	maxDepth             = 2000 // Python's pickler gives up earlier, by default
)

// leastSummarized is the length from which a list is one scalar. An entry takes 80 times the bytes of a pickled token.
const leastSummarized = 8

var errTooComplex = errors.New("its objects are nested too deeply or repeated too often to be listed")

// A walker collects the leaves of a graph. After its first error it does nothing.
type walker struct {
	file    *File
	sharing sharing
	paths   map[*object]string // of the objects that must not be entered again
	uses    map[string]int     // of each name
	digests map[digestKey]uint64
	budget  int64
	depth   int
	err     error
}

func flatten(c *container, s sharing) (*File, error) {
	w := &walker{
		file:    &File{Scalars: map[string]any{}},
		sharing: s,
		paths:   map[*object]string{},
		uses:    map[string]int{"__metadata__": 1}, // safetensors reserves this name
		digests: map[digestKey]uint64{},
		budget:  baseBudget + budgetPerInstruction*c.instructions + 2*c.pickleBytes,
	}

	w.walk("", c.root)
	w.walkItems("__constants__", itemsOf(c.constants))
	if w.err != nil {
		return nil, w.err
	}
	return w.file, nil
}

// spend accounts for one value and its text, and reports whether the walk may go on.
func (w *walker) spend(textBytes int) bool {
	w.budget -= costPerValue + int64(textBytes)
	if w.budget < 0 || w.depth > maxDepth {
		w.err = cmp.Or(w.err, errTooComplex)
	}
	return w.err == nil
}

func (w *walker) walk(path string, value any) {
	if !w.spend(len(path)) {
		return
	}

	t, err := tensorOf(value)
	if err != nil {
		w.err = fmt.Errorf("%q: %w", cmp.Or(path, "tensor"), err)
		return
	}
	if t != nil {
		w.spend(costPerValue * len(t.shape))
		w.file.Tensors = append(w.file.Tensors, t.part(w.uniqueName(cmp.Or(path, "tensor"))))
		return
	}

	switch value := plain(value).(type) {
	case *object:
		w.enter(path, value)
	default:
		w.file.Scalars[w.uniqueName(cmp.Or(path, "value"))] = value
	}
}

// plain replaces a global by its name, and a number of NumPy by its value.
func plain(value any) any {
	if name, ok := value.(global); ok {
		return string(name)
	}
	if number, ok := numpyScalar(objectOf(value)); ok {
		return number
	}
	return value
}

func (w *walker) uniqueName(path string) string {
	path = strings.ToValidUTF8(path, "\uFFFD")
	name := path
	for w.uses[name] > 0 {
		w.uses[path]++
		name = path + "~" + strconv.Itoa(w.uses[path])
	}
	w.uses[name] = 1
	return name
}

func (w *walker) enter(path string, o *object) {
	if first, seen := w.paths[o]; seen {
		w.spend(len(first))
		w.walk(path, "<same as "+cmp.Or(first, "the whole")+">")
		return
	}

	w.paths[o] = path
	w.depth++
	isWrapper := w.walkWrapper(path, o)
	if !isWrapper {
		w.walkObject(path, o)
	}
	w.depth--
	if isWrapper || w.sharing == everyPath {
		delete(w.paths, o)
	}
}

// walkWrapper walks an object that torch builds from plain tensors, and reports whether o is one.
func (w *walker) walkWrapper(path string, o *object) bool {
	switch o.className() {
	case "torch._utils._rebuild_parameter", "torch._utils._rebuild_device_tensor_from_numpy",
		"torch._utils._rebuild_device_tensor_from_cpu_tensor":
		w.walk(path, at(o.args, 0))

	case "torch._utils._rebuild_parameter_with_state": // data, requires_grad, hooks, state
		w.walk(path, at(o.args, 0))
		w.walkState(path, at(o.args, 3))

	case "torch._tensor._rebuild_from_type", "torch._tensor._rebuild_from_type_v2": // function, subclass, arguments, state
		w.walk(path, &object{class: at(o.args, 0), args: itemsOf(at(o.args, 2))})
		w.walkState(path, at(o.args, 3))

	case "torch._utils._rebuild_sparse_tensor", "torch._utils._rebuild_sparse_csr_tensor": // layout, components
		w.walk(join(path, "layout"), at(o.args, 0))
		w.walk(path, at(o.args, 1))

	case "torch._utils._rebuild_qtensor": // storage, offset, shape, strides, quantizer
		w.walk(path, &object{class: rebuildTensor, args: o.args})
		w.walk(join(path, "quantizer"), at(o.args, 4))

	default:
		return false
	}

	w.walkState(path, o.state)
	return true
}

func (w *walker) walkObject(path string, o *object) {
	if o.class == setClass {
		w.walkItems(path, w.sortedMembers(o))
		return
	}

	// A state_dict is listed like a dict, without the version numbers in its attribute _metadata.
	isOrderedDict := o.className() == "collections.OrderedDict"
	if o.class != nil && !isOrderedDict {
		w.walk(join(path, "__class__"), o.class)
	}
	w.walkItems(join(path, "__args__"), o.args)
	if summary, ok := w.summarize(o.items); ok {
		w.walk(path, summary)
	} else {
		w.walkItems(path, o.items)
	}
	w.walkEntries(path, o)

	attributes := objectOf(o.state).entries
	onlyVersions := isOrderedDict && len(attributes) == 1 && attributes[0].key == "_metadata"
	if !onlyVersions {
		w.walkState(path, o.state)
	}
}

// summarize returns a text for a long list whose items can only be equal or not. Floats may also be close.
func (w *walker) summarize(items []any) (string, bool) {
	if len(items) < leastSummarized {
		return "", false
	}

	hash := fnv.New64a()
	var text []byte
	for _, item := range items {
		switch item := plain(item).(type) {
		case int64:
			text = strconv.AppendInt(text[:0], item, 10)
		case string:
			text = strconv.AppendQuote(text[:0], item)
		case bool, nil:
			text = fmt.Append(text[:0], item)
		default:
			return "", false
		}

		if !w.spend(len(text)) {
			return "", false
		}
		text = append(text, ',')
		hash.Write(text)
	}
	return fmt.Sprintf("<%d items with the hash %016x>", len(items), hash.Sum64()), true
}

func (w *walker) walkItems(path string, items []any) {
	for i, item := range items {
		if w.err != nil {
			return
		}
		w.walk(join(path, strconv.Itoa(i)), item)
	}
}

func (w *walker) walkEntries(path string, o *object) {
	isModule := o.get("_parameters") != nil && o.get("_modules") != nil
	for _, e := range w.namedEntries(o) {
		switch {
		case w.err != nil:
			return
		case isModule && (e.name == "_parameters" || e.name == "_buffers" || e.name == "_modules"):
			w.walk(path, e.value)
		default:
			w.walk(join(path, e.name), e.value)
		}
	}
}

// walkState lists a dict of attributes directly below its object.
func (w *walker) walkState(path string, state any) {
	if len(objectOf(state).entries) > 0 {
		w.walk(path, state)
	} else if state != nil {
		w.walk(join(path, "__state__"), state)
	}
}

func join(path, name string) string {
	if path == "" {
		return name
	}
	return path + "." + name
}
