package saved

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/elastic/loop/array"
	"github.com/ringrun/ringrun/elastic/loop/state"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// stateWith returns a saved state in which each label has the float32 numbers from 1 to 6.
func stateWith(t testing.TB, labels ...string) []byte {
	var b bytes.Buffer
	e := state.NewEncoder(&b, "RRST", 1)
	e.Uint(4, uint64(len(labels)))
	for _, label := range labels {
		e.Name(label)
		adapter.WriteValue(e, []int{6}, false, array.Array{F32: []float32{1, 2, 3, 4, 5, 6}})
	}
	if err := e.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// entries are catalog entries for stateWith, and their bytes in hex or a part of their error.
var entries = map[string]string{
	`{"type":"F32","view":{"type":"F32","offset":1}}`:                             "00000040",
	`{"type":"bfloat16","shape":[3,2],"view":{"type":"float32","strides":[1,3]}}`: "803f80400040a0404040c040",
	`{"type":"float16","shape":[2],"view":{"type":"float32"}}`:                    "003c0040",
	`{"type":"int16","shape":[2],"view":{"type":"F32"}}`:                          "01000200",
	`{"type":"int64"}`: "does not fit",
	`{"type":"F32","shape":[4294967296,4294967296],"view":{"type":"F32"}}`: "does not fit",
	`{"type":"F32","view":{"type":"F32","offset":-1}}`:                     "does not fit",
	`{"type":"F32","shape":[2,3],"view":{"type":"F32","strides":[4,1]}}`:   "its strides",
	`{"type":"F32","view":{"type":"F32","value":1}}`:                       "refers to value 1",
	`{"type":"F32","view":{"type":"I8"}}`:                                  "cannot be converted",
}

// readEntry reads a state with a catalog of one entry, or with none if the entry is empty.
func readEntry(saved []byte, entry string) (*Model, error) {
	f := &elastic.CheckpointFile{State: sectionOf(saved), Digest: []byte(`{"Rounding":0}`)}
	if err := json.Unmarshal([]byte(`[{"entries":[`+entry+`]}]`), &f.Catalogs); err != nil {
		return nil, err
	}
	return Read(f, Options{})
}

func TestEntries(t *testing.T) {
	for entry, want := range entries {
		var got bytes.Buffer
		m, err := readEntry(stateWith(t, "w"), entry)
		if err == nil {
			err = m.Parts[0].Write(&got)
		}
		if fmt.Sprintf("%x", got.Bytes()) != want && !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %x and %v, want %s", entry, got.Bytes(), err, want)
		}
	}
}

func TestScriptWithoutCatalog(t *testing.T) {
	m, err := readEntry(stateWith(t, "fc.bias", "mask (3, 7) bool, frozen", "scale () bfloat16, frozen", "z (1,) complex128, frozen", buffersLabel), "")
	if err != nil {
		t.Fatal(err)
	}

	const want = `["fc.bias" F32 [6] "mask" BOOL [3 7] "scale" BF16 [] "buffers, such as running statistics" F32 [6]]`
	if got := fmt.Sprint(m.Parts); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	for _, note := range []string{"channels_last", "without their names", `"z" is left out`} {
		if !strings.Contains(fmt.Sprint(m.Notes), note) {
			t.Errorf("no %q in the notes %q", note, m.Notes)
		}
	}
}

func TestTensorsOfARing(t *testing.T) {
	var labels ringLabels
	var values []value
	for _, label := range []string{
		`the weight "unnamed0" (2) of float32`, `the variable "w" (2) in graph 2 of float32`, "a running mean of float32",
		"a running variance of float32", `the weight "w" (2) of float32`, `the weight "unnamed0" (1, 2) of float32`,
	} {
		v, _ := labels.parse(label, sectionOf(make([]byte, 8)))
		values = append(values, v)
	}

	m := Model{Metadata: map[string]string{}}
	if err := m.read(&elastic.CheckpointFile{State: sectionOf([]byte("RRSR"))}, []storedModel{{values: values}}, Options{}); err != nil {
		t.Fatal(err)
	}

	const want = `["unnamed0" F32 [2] "w" F32 [2] "unnamed2" F32 [1 2] "norm0.running_mean" F32 [2] "norm0.running_var" F32 [2] "w#2" F32 [2]] ` +
		`map[ringrun.untrained:["w#2"]]`
	if got := fmt.Sprint(m.Parts, m.Metadata); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestStateInTheProgramsOwnFormat(t *testing.T) {
	if _, err := readEntry([]byte("some weights"), ""); !errors.Is(err, errOwnState) {
		t.Errorf("got %v, want %v", err, errOwnState)
	}
}

// annex has the vector [7] and, as the changed buffer 4, the bytes [[1, 2]].
var annex = fmt.Sprintf("%-255s\n%-16s\x01\x02", `{"rest": {"dict": [["loss", NaN], ["best", -Infinity], `+
	`["buffers", {"tuple": [{"tensor": 0}, {"dict": [[4, {"tensor": 1}]]}]}]]}, "tensors": [["float32", [1]], ["uint8", [1, 2]]]}`, "\x00\x00\xe0\x40")

// readBuffers returns the bytes of a vector, a changed buffer and an unchanged one, in hex.
func readBuffers(t testing.TB, annex string, hasRounds bool) (string, error) {
	f := &elastic.CheckpointFile{State: sectionOf(stateWith(t, "w", buffersLabel)), Digest: []byte(`{"Rounding":0}`), Annex: []byte(annex), HasRounds: hasRounds}
	f.Catalogs = []elastic.Catalog{{Entries: []elastic.CatalogEntry{
		{Type: "U8", View: &elastic.CatalogView{Type: "F32", Value: 1}},
		{Type: "F32", Shape: []int{0}, Watched: new(4)},
		{Type: "U8", View: &elastic.CatalogView{Type: "F32", Offset: 5, MayBeBlank: true}, Watched: new(3)},
	}}}
	m, err := Read(f, Options{})
	if err != nil {
		return "", err
	}

	var all bytes.Buffer
	for _, part := range m.Parts {
		if err := part.Write(&all); err != nil && part.Len() > 0 {
			t.Error(err)
		}
	}
	return fmt.Sprintf("%x", all.Bytes()), nil
}

func TestBuffersInTheAnnex(t *testing.T) {
	for hasRounds, want := range map[bool]string{false: "07010206", true: "01010206"} {
		if got, err := readBuffers(t, annex, hasRounds); got != want {
			t.Errorf("with rounds %t: got %s and %v, want %s", hasRounds, got, err, want)
		}
	}
	if _, err := readBuffers(t, annex[:len(annex)-1], false); !errors.Is(err, errAnnex) {
		t.Errorf("got %v, want %v", err, errAnnex)
	}
}

// FuzzAnnex is FuzzRead for the annex.
func FuzzAnnex(f *testing.F) {
	f.Add(annex)
	f.Fuzz(func(t *testing.T, annex string) { _, _ = readBuffers(t, annex, false) })
}

// FuzzRead checks that Read does not panic, and that each tensor that it returns can be read.
func FuzzRead(f *testing.F) {
	for entry := range entries {
		f.Add(stateWith(f, "w"), entry)
	}
	f.Add(stateWith(f, "m (2, 3) int8, frozen"), "")
	for _, magic := range []string{"RRSI", "RRSN", "RRSR", "RRLO"} {
		f.Add([]byte(magic+"\x01\x00\x02\x00\x00\x00{}\x00\x00\x00\x00"), "")
	}

	f.Fuzz(func(t *testing.T, saved []byte, entry string) {
		m, err := readEntry(saved, entry)
		if err != nil {
			return
		}
		for _, part := range m.Parts {
			part.Name = "valid"
			if err := safetensors.Write(io.Discard, nil, part); err != nil && part.Len() > 0 {
				t.Error(err)
			}
		}
	})
}
