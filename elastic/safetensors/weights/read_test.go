package weights

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func expectError(t *testing.T, err error, phrases ...string) {
	t.Helper()
	for _, phrase := range phrases {
		if !strings.Contains(fmt.Sprint(err), phrase) {
			t.Errorf("got the error %v, want one with %q", err, phrase)
		}
	}
}

func TestUntrainedVariablesAreOptional(t *testing.T) {
	file := []Tensor{Of("w", []float32{1}, 1), Of("frozen", []float32{2}, 1), Of("x", []float32{3}, 1)}
	got := make([]float32, 2)
	model := []Tensor{Of("w", got[:1], 1), Of("frozen", got[1:], 1)}

	found, err := Read(write(t, file, Note(UntrainedKey, `["frozen","x"]`)), model)
	if err != nil || len(found.Unused) > 0 || !slices.Equal(got, []float32{1, 2}) {
		t.Errorf("got %v, %+v and %v; want [1 2], and nothing unused", got, found, err)
	}

	_, err = Read(write(t, file, Note(UntrainedKey, `["x", 1]`)), model)
	expectError(t, err, `not among the weights given to Read: "x"`, "Partly")
}

func TestUnnamedWeightsAreFoundByShape(t *testing.T) {
	for _, names := range [][2]string{{"unnamed1", "unnamed0"}, {"%!s(<nil>)()", "unnamed"}, {"unnamed0", "unnamed0#2"}} {
		path := write(t, []Tensor{Of(names[0], []float32{1, 2}, 1, 2), Of(names[1], []float32{3, 4}, 2, 1)})
		got := make([]float32, 4)
		_, err := Read(path, []Tensor{Of("unnamed0", got[:2], 1, 2), Of("unnamed1", got[2:], 2, 1)})
		if err != nil || !slices.Equal(got, []float32{1, 2, 3, 4}) {
			t.Errorf("%q: got %v and %v, want [1 2 3 4]", names, got, err)
		}
	}

	// Read ignores dimensions of 1, so the first weight would otherwise get the values of the second.
	path := write(t, []Tensor{Of("unnamed0", []float32{3, 4}, 2, 1)})
	_, err := Read(path, []Tensor{Of("unnamed0", make([]float32, 2), 1, 2), Of("unnamed1", make([]float32, 2), 2, 1)})
	expectError(t, err, `it lacks "unnamed0"`)
}
