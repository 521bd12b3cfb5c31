package saved

import (
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/elastic"
)

// The labels in this file are part of the released formats: a run resumes only if its labels equal the stored ones.

// buffersLabel is the label of the value in which a PyTorch script has all buffers that are scalars or vectors.
const buffersLabel = "buffers, such as running statistics"

var (
	// A script stores a tensor that it does not train as plain bytes: `head.weight (10, 64) bfloat16, frozen`.
	frozenLabel = regexp.MustCompile(`(?s)^(.*) (\([\d, ]*\)) (\w+), frozen$`)

	// A bridge.Ring has labels such as `the weight "w" (2, 3) of float32` and `a running mean of float64`.
	ringTensorLabel    = regexp.MustCompile(`^the (?:weight|variable) (".*"|of shape) (\([\d, ]*\))(?: in graph \d+)? of (\w+)$`)
	ringStatisticLabel = regexp.MustCompile(`^a running (mean|var)(?:iance)? of (float32|float64)$`)

	number = regexp.MustCompile(`\d+`)
)

const scriptNote = "these are the tensors as training stores them, which is all that a PyTorch checkpoint of version 0.4.0 or earlier has: " +
	"tied weights have only their first name, trained weights have at least 32 bits and one dimension, " +
	"and weights in channels_last or another memory format have their elements in the wrong order. " +
	"For the exact state_dict of such a checkpoint, resume the script and save the model"

// isOfScript reports whether the digest of a model is that of a PyTorch script, the only kind with the field Rounding.
func isOfScript(digest []byte) bool {
	var fields struct{ Rounding *uint32 }
	return json.Unmarshal(digest, &fields) == nil && fields.Rounding != nil
}

// inferCatalog returns a catalog with one tensor for each value, and notes on what the values do not tell.
func inferCatalog(values []value, ofScript bool) (c elastic.Catalog, notes []string) {
	if ofScript {
		notes = append(notes, scriptNote)
	}

	uses := map[string]int{}
	for i, v := range values {
		e := elastic.CatalogEntry{Name: v.label, Type: v.typeName, Shape: v.shape}
		if match := frozenLabel.FindStringSubmatch(v.label); ofScript && match != nil {
			e = elastic.CatalogEntry{Name: match[1], Type: match[3], Shape: parseShape(match[2])}
		}
		e.View = &elastic.CatalogView{Value: i, Type: e.Type}
		if v.columnMajor {
			e.View.Strides = columnMajorStrides(e.Shape)
		}

		// Nodes of different graphs may have one name.
		uses[e.Name]++
		if n := uses[e.Name]; n > 1 {
			e.Name = fmt.Sprintf("%s#%d", e.Name, n)
		}

		if v.isJoined || (ofScript && v.label == buffersLabel) {
			notes = append(notes, fmt.Sprintf("%q has several tensors one after another, without their names", e.Name))
		}
		c.Entries = append(c.Entries, e)
	}
	return c, notes
}

// ringLabels parses the labels of a bridge.Ring in their order.
type ringLabels struct{ statistics int }

// parse returns the value with a label. Statistics get the names that they have with bridge.KeepNorms.
func (l *ringLabels) parse(label string, elements *io.SectionReader) (v value, ok bool) {
	if match := ringStatisticLabel.FindStringSubmatch(label); match != nil {
		name := fmt.Sprintf("norm%d.running_%s", l.statistics/2, match[1])
		l.statistics++
		t, _ := typeNamed(match[2])
		return value{label: name, typeName: match[2], shape: []int{int(elements.Size()) / t.size}, elements: elements, isStatistic: true}, true
	}

	match := ringTensorLabel.FindStringSubmatch(label)
	if match == nil {
		return value{}, false
	}
	name, err := strconv.Unquote(match[1])
	if err != nil {
		name = "unnamed"
	}
	isVariable := strings.HasPrefix(label, "the variable")
	return value{label: name, typeName: match[3], shape: parseShape(match[2]), elements: elements, isVariable: isVariable}, true
}

// parseShape parses a text such as "(2, 3)".
func parseShape(text string) (shape []int) {
	for _, digits := range number.FindAllString(text, -1) {
		n, _ := strconv.Atoi(digits) // a number that is too large becomes the largest int, which newView refuses
		shape = append(shape, n)
	}
	return shape
}
