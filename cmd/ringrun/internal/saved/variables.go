package saved

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"regexp"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// A checkpoint of ringrun.join has the script's variables and further optimizers in its annex, and the objects of
// ring.keep beside its optimizers. joined/stored.py describes the format, and gives the values the same names.

var errNoVariables = errors.New("-variables is for checkpoints of ringrun.join: after resuming, that is in the subdirectory inherited")

// joinedHead has the fields of both parts that name values.
type joinedHead struct {
	Version   int
	Variables [][3]any               // a path, whether training has changed the value, and the value
	Objects   [][3]any               // a path, a type, and the state of an optimizer
	Settings  struct{ Tuple [2]any } // parameter groups, and kept objects
	Tensors   [][2]json.RawMessage
}

// readVariables adds the tensors among those values as Parts, and all else as JSON in the Metadata.
func (m *Model) readVariables(f *elastic.CheckpointFile, models []storedModel) error {
	if !isOfScript(f.Digest) || len(models) != 1 {
		return errNoVariables
	}
	clear(m.Metadata) // a variable may have any name

	var parts []*io.SectionReader
	for _, v := range models[0].others {
		parts = append(parts, newReader(v.elements).pieces())
	}
	if len(f.Annex) > 0 {
		parts = append(parts, sectionOf(f.Annex))
	}

	names := map[string]int{}
	for _, packed := range parts {
		head, tensors, err := parseJoined(packed)
		if err != nil {
			return err
		}
		if len(tensors) < len(head.Tensors) {
			m.Notes = append(m.Notes, "some tensors are left out: one has a type that safetensors files lack")
		}

		w := variableWalk{model: m, tensors: tensors, names: names}
		if kept, _ := head.Settings.Tuple[1].(map[string]any); kept != nil {
			objects, _ := kept["list"].([]any)
			for i, each := range objects {
				w.add(fmt.Sprint("kept.", i), each)
			}
		}
		for _, entry := range head.Variables {
			w.add(nameOfPath(entry[0]), entry[2])
		}
		for _, entry := range head.Objects {
			if entry[2] != nil {
				w.add(nameOfPath(entry[0]), entry[2])
			}
		}
	}
	return nil
}

// textOrNonFinite matches a string of JSON, or a number that Python writes and JSON lacks.
var textOrNonFinite = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|-?Infinity|NaN`)

func parseJoined(packed *io.SectionReader) (head joinedHead, tensors []value, err error) {
	line, err := bufio.NewReader(packed).ReadBytes('\n')
	if err != nil {
		return head, nil, fmt.Errorf("%w: %w", errState, err)
	}

	quoted := textOrNonFinite.ReplaceAllFunc(line, func(match []byte) []byte {
		if match[0] == '"' {
			return match
		}
		return fmt.Appendf(nil, "%q", match)
	})
	decoder := json.NewDecoder(bytes.NewReader(quoted))
	decoder.UseNumber() // keeps all digits of an integer
	if err := decoder.Decode(&head); err != nil {
		return head, nil, fmt.Errorf("%w: %w", errState, err)
	}

	if head.Version == 0 {
		return head, nil, errNoVariables
	}
	return head, locateTensors(packed, int64(len(line)), head.Tensors), nil
}

// unwrittenKeys are the parts of a path that a script does not write.
var unwrittenKeys = []string{"_modules", "_parameters", "_buffers", "*"}

// nameOfPath returns the name of a value in the script. The path begins with its function.
func nameOfPath(path any) string {
	keys, _ := path.([]any)
	var parts []string
	for i, key := range keys {
		if text := fmt.Sprint(key); i > 0 && !slices.Contains(unwrittenKeys, text) {
			parts = append(parts, text)
		}
	}
	return strings.Join(parts, ".")
}

type variableWalk struct {
	model   *Model
	tensors []value
	names   map[string]int // how often each is used
}

// add adds a value. Each item of a dict gets a name of its own.
func (w variableWalk) add(name string, encoded any) {
	container, _ := encoded.(map[string]any)
	if pairs, _ := container["dict"].([]any); len(pairs) > 0 {
		for key, item := range itemsOf(pairs) {
			w.add(name+"."+key, item)
		}
		return
	}

	// Variables of different functions may have one name.
	if w.names[name]++; w.names[name] > 1 {
		name = fmt.Sprintf("%s#%d", name, w.names[name])
	}
	plain := w.plain(name, encoded)
	if container["tensor"] == nil && container["numpy"] == nil {
		text, _ := json.Marshal(plain) // it has come from JSON
		w.model.Metadata[name] = string(text)
	}
}

// plain returns a value without the names of its containers. It adds each tensor, and leaves its name in its place.
func (w variableWalk) plain(name string, encoded any) any {
	container, isContainer := encoded.(map[string]any)
	if !isContainer {
		return encoded
	}

	for kind, content := range container {
		items, _ := content.([]any)
		switch kind {
		case "tensor":
			return w.addTensor(name, content)
		case "numpy":
			return w.plain(name, content)
		case "dict":
			mapping := map[string]any{}
			for key, item := range itemsOf(items) {
				mapping[key] = w.plain(name+"."+key, item)
			}
			return mapping
		case "list", "tuple":
			for i, item := range items {
				items[i] = w.plain(fmt.Sprint(name, ".", i), item)
			}
			return items
		}
	}
	return nil // a function or an object, which was not stored
}

// addTensor returns nil for a negative number, which stands for a weight of the model.
func (w variableWalk) addTensor(name string, number any) any {
	text, _ := number.(json.Number)
	i, err := text.Int64()
	if err != nil || i < 0 || i >= int64(len(w.tensors)) {
		return nil
	}

	v := w.tensors[i]
	t, _ := typeNamed(v.typeName)
	w.model.Parts = append(w.model.Parts, partOf(safetensors.Tensor{Name: name, Type: t.name, Shape: v.shape}, v.elements))
	return name
}

// itemsOf yields the keys and the items of an encoded dict.
func itemsOf(pairs []any) iter.Seq2[string, any] {
	return func(yield func(string, any) bool) {
		for _, each := range pairs {
			if pair, _ := each.([]any); len(pair) == 2 && !yield(fmt.Sprint(pair[0]), pair[1]) {
				return
			}
		}
	}
}
