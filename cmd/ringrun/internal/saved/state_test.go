package saved

import (
	"bytes"
	"io"
	"maps"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/ringrun/ringrun/elastic/loop/state"
)

func TestPieces(t *testing.T) {
	var encoded bytes.Buffer
	e := state.NewEncoder(&encoded, "", 0)
	err := e.Pieces(func(w io.Writer) (err error) {
		for _, piece := range []string{"a", "bcdef", "gh"} {
			_, err = io.WriteString(w, piece)
		}
		return err
	})
	if err != nil || e.Close() != nil {
		t.Fatal("cannot encode the pieces")
	}

	const versionBytes = 2
	if err := iotest.TestReader(newReader(sectionOf(encoded.Bytes()[versionBytes:])).pieces(), []byte("abcdefgh")); err != nil {
		t.Error(err)
	}
	cut := newReader(sectionOf(encoded.Bytes()[versionBytes:13]))
	if cut.pieces(); cut.Err() == nil {
		t.Error("a piece that is cut off gives no error")
	}
}

func TestDeclaredState(t *testing.T) {
	line := `{"parts": {"best": {"dict": [["loss", 0.5], [3, {"tuple": ["a", {"tensor": 0}]}]]}}, "tensors": [["uint8", [2]]]}` + "\n"
	packed := line + strings.Repeat("\x00", -len(line)&(annexAlignment-1)) + "xy"
	s := &State{Scalars: map[string]any{}}
	if err := s.addDeclared(sectionOf([]byte(packed))); err != nil {
		t.Fatal(err)
	}

	if want := map[string]any{"best.loss": 0.5, "best.3.0": "a"}; !maps.Equal(s.Scalars, want) {
		t.Errorf("got the scalars %v, want %v", s.Scalars, want)
	}
	var elements strings.Builder
	if err := s.Tensors[0].Write(&elements); err != nil || s.Tensors[0].Name != "best.3.1" || elements.String() != "xy" {
		t.Errorf("got the tensor %s with %q, and the error %v", s.Tensors[0].Name, &elements, err)
	}
}
