package saved

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/ringrun/ringrun/elastic"
)

// The state of a PyTorch script has its buffers as they were when the gradients were averaged, and in their first shapes.
// The annex has them as they were at the end of the step, which is what a resumed script gets. Its format is that of
// serial.py, and its key "buffers" holds the fields of BufferValues in buffers.py.

var errAnnex = errors.New("cannot read the buffers of the script")

// annexAlignment is the multiple at which each tensor begins.
const annexAlignment = 16

// An encoded is a dict, a tuple or a tensor in an annex.
type encoded struct {
	Dict   [][2]json.RawMessage
	Tuple  []encoded
	Tensor *int
}

// lookUp returns the item of a dict whose key has this JSON. The result is empty if there is none.
func (e encoded) lookUp(key string) (item encoded, err error) {
	for _, pair := range e.Dict {
		if string(pair[0]) == key {
			err = json.Unmarshal(pair[1], &item)
		}
	}
	return item, err
}

// withAnnex returns entries and values that refer to the buffers in the annex, where it has newer ones.
func withAnnex(f *elastic.CheckpointFile, entries []elastic.CatalogEntry, values []value) ([]elastic.CatalogEntry, []value, error) {
	vectors, changed, tensors, err := parseAnnex(f.Annex)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %v", errAnnex, err)
	}

	joined := slices.IndexFunc(values, func(v value) bool { return v.label == buffersLabel })
	entries = slices.Clone(entries)
	for i := range entries {
		e := &entries[i]
		isVector := e.View != nil && e.View.Value == joined

		// After a round of local steps the state has the means, and the annex the vectors of one peer.
		if isVector && f.HasRounds {
			continue
		}
		if isVector && vectors.Tensor != nil {
			view := *e.View
			view.Value = len(values) + *vectors.Tensor
			e.View = &view
		}
		if e.Watched == nil {
			continue
		}

		newer, err := changed.lookUp(strconv.Itoa(*e.Watched))
		if err == nil && newer.Tensor == nil {
			continue
		}
		if err != nil || *newer.Tensor < 0 || *newer.Tensor >= len(tensors) {
			return nil, nil, fmt.Errorf("%w: %q is not a tensor", errAnnex, e.Name)
		}
		e.Type = tensors[*newer.Tensor].typeName
		e.Shape = tensors[*newer.Tensor].shape
		e.View = &elastic.CatalogView{Value: len(values) + *newer.Tensor, Type: e.Type}
	}
	return entries, slices.Concat(values, tensors), nil
}

// parseAnnex returns the two fields of BufferValues, and the tensors that they refer to.
func parseAnnex(annex []byte) (vectors, changed encoded, tensors []value, err error) {
	line, _, _ := bytes.Cut(annex, []byte("\n"))
	var head struct {
		Rest    encoded // of ringrun.join
		Value   encoded // of a Replica
		Tensors [][2]json.RawMessage
	}
	if err := json.Unmarshal(withoutNonFinite(line), &head); err != nil {
		return vectors, changed, nil, err
	}

	buffers, err := encoded{Dict: append(head.Rest.Dict, head.Value.Dict...)}.lookUp(`"buffers"`)
	if err != nil || len(buffers.Tuple) != 2 {
		return vectors, changed, nil, errors.New("they are not a pair")
	}
	return buffers.Tuple[0], buffers.Tuple[1], locateTensors(sectionOf(annex), int64(len(line)+1), head.Tensors), nil
}

// locateTensors returns the tensors from an offset on, up to the first that it cannot read. The script's variables may
// have any type, but they come after the buffers.
func locateTensors(packed *io.SectionReader, offset int64, typesAndShapes [][2]json.RawMessage) (tensors []value) {
	for _, pair := range typesAndShapes {
		var v value
		err := errors.Join(json.Unmarshal(pair[0], &v.typeName), json.Unmarshal(pair[1], &v.shape))
		t, isKnown := typeNamed(v.typeName)
		offset += -offset & (annexAlignment - 1)
		length, fits := bytesOf(v.shape, int64(t.size), packed.Size()-offset)
		if err != nil || !isKnown || !fits {
			break
		}

		v.elements = io.NewSectionReader(packed, offset, length)
		tensors = append(tensors, v)
		offset += length
	}
	return tensors
}

// withoutNonFinite replaces the numbers that Python writes but JSON lacks. It also changes strings, but none that is needed.
func withoutNonFinite(line []byte) []byte {
	line = bytes.ReplaceAll(line, []byte("NaN"), []byte("0"))
	return bytes.ReplaceAll(line, []byte("Infinity"), []byte("0"))
}
