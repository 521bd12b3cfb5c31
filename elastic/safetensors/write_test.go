package safetensors

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// fileOf puts a file together by hand: what another program may have written.
func fileOf(header string, data ...byte) []byte {
	b := binary.LittleEndian.AppendUint64(nil, uint64(len(header)))
	return append(append(b, header...), data...)
}

func parsed(b []byte) (*File, error) { return New(bytes.NewReader(b), int64(len(b)), "m.safetensors") }

// What is written is what the specification says, byte by byte: larger elements first,
// the header filled up with spaces.
func TestBytes(t *testing.T) {
	var got bytes.Buffer
	err := Write(&got, map[string]string{"who": "a<b"},
		Of("flags", []bool{true, false}), Of("ä", []float32{1, -2}, 2, 1), Of("one", []int64{3}, []int{}...))
	if err != nil {
		t.Fatal(err)
	}
	want := fileOf(`{"__metadata__":{"who":"a<b"},"one":{"dtype":"I64","shape":[],"data_offsets":[0,8]},`+
		`"ä":{"dtype":"F32","shape":[2,1],"data_offsets":[8,16]},"flags":{"dtype":"BOOL","shape":[2],"data_offsets":[16,18]}}       `,
		3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x80, 0x3f, 0, 0, 0, 0xc0, 1, 0)
	if !bytes.Equal(got.Bytes(), want) {
		t.Errorf("wrote %q\nwant  %q", got.Bytes(), want)
	}
}

func TestEveryTypeComesBack(t *testing.T) {
	var b bytes.Buffer
	nan := math.Float32frombits(0x7fc00001)
	err := Write(&b, nil,
		Of("F64", []float64{math.Pi, math.Inf(-1)}), Of("F32", []float32{nan, math.MaxFloat32}),
		Of("I64", []int64{math.MinInt64}), Of("I32", []int32{-5}), Of("I16", []int16{-300, 7}), Of("I8", []int8{-128, 127}),
		Of("U64", []uint64{math.MaxUint64}), Of("U32", []uint32{1 << 31}), Of("U16", []uint16{65535}), Of("U8", []uint8{255}),
		Of("BOOL", []bool{true, false, true}, 3, 1), Of("none", []float32{}, 0, 5))
	if err != nil {
		t.Fatal(err)
	}
	f, err := parsed(b.Bytes())
	if err != nil {
		t.Fatal(err)
	}
	if x, err := Elements[float32](f, "F32"); err != nil || math.Float32bits(x[0]) != 0x7fc00001 || x[1] != math.MaxFloat32 {
		t.Errorf("F32 came back as %v, error %v", x, err)
	}
	same(t, f, "F64", math.Pi, math.Inf(-1))
	same[int64](t, f, "I64", math.MinInt64)
	same[int32](t, f, "I32", -5)
	same[int16](t, f, "I16", -300, 7)
	same[int8](t, f, "I8", -128, 127)
	same[uint64](t, f, "U64", math.MaxUint64)
	same[uint32](t, f, "U32", 1<<31)
	same[uint16](t, f, "U16", 65535)
	same[uint8](t, f, "U8", 255)
	same(t, f, "BOOL", true, false, true)
	same[float32](t, f, "none")
	if _, err := Elements[float64](f, "F32"); err == nil || !strings.Contains(err.Error(), `m.safetensors: tensor "F32" is F32, expected F64`) {
		t.Errorf("F32 read as F64: error %v", err)
	}
	if _, err := Elements[float64](f, "w"); err == nil || !strings.Contains(err.Error(), `m.safetensors has no tensor "w"`) {
		t.Errorf("a tensor that is not there: error %v", err)
	}
}

func same[T Element](t *testing.T, f *File, name string, want ...T) {
	t.Helper()
	if got, err := Elements[T](f, name); err != nil || !slices.Equal(got, want) {
		t.Errorf("%s came back as %v, error %v; want %v", name, got, err, want)
	}
}

// Files as others write them: halves, tensors in any order, spaces, names unknown here.
func TestForeignFile(t *testing.T) {
	f, err := parsed(fileOf(`{ "b" : {"shape":[2], "data_offsets":[1,5], "dtype":"BF16", "comment":{"a":[1]}},
		"a":{"dtype":"F8_E4M3","shape":[1],"data_offsets":[0,1]}, "__metadata__":{"format":"pt"} }`+"\n  ", 9, 0x80, 0x3f, 0, 0xc0))
	if err != nil {
		t.Fatal(err)
	}
	same[uint16](t, f, "b", 0x3f80, 0xc000)
	if names := f.Tensors(); len(names) != 2 || names[0].String() != `"a" F8_E4M3 [1]` || f.Metadata()["format"] != "pt" {
		t.Errorf("tensors %v, metadata %v", names, f.Metadata())
	}
}

// A header may be as long as the first bytes of another format say, and null stands for no
// metadata.
func TestHeadersThatLookForeign(t *testing.T) {
	for _, n := range []int{0x280, 0x480, 0x580} {
		header := fmt.Sprintf("%-*s", n, `{"__metadata__":null,"w":{"dtype":"U8","shape":[1],"data_offsets":[0,1]}}`)
		f, err := parsed(fileOf(header, 7))
		if err != nil {
			t.Errorf("a header of %d bytes: %v", n, err)
			continue
		}
		same[uint8](t, f, "w", 7)
	}
}

func TestMalformedFiles(t *testing.T) {
	const w = `{"dtype":"F32","shape":[2],"data_offsets":[0,8]}`
	for _, tt := range []struct {
		header string
		data   int
		want   string
	}{
		{`{"w":` + w + `}`, 7, `tensor "w" ends at byte 8 of the data, but there are only 7 bytes: the file has been cut off`},
		{`{"w":` + w + `}`, 9, `1 bytes follow tensor "w", and belong to no tensor`},
		{`{}`, 1, `1 bytes follow the header`},
		{`{"w":` + w + `,"w":` + w + `}`, 8, `its header has "w" twice`},
		{`{"w":` + w + `,"\u0077":` + w + `}`, 8, `its header has "w" twice`},
		{`{"w":` + w + `,"v":` + w + `}`, 8, `begins at byte 0 of the data, but tensor "w" before it ends at 8`},
		{`{"w":{"dtype":"F32","shape":[2],"data_offsets":[4,12]}}`, 12, `tensor "w" begins at byte 4 of the data, but the header ends at 0`},
		{`{"w":{"dtype":"F32","shape":[2],"data_offsets":[8,0]}}`, 8, `tensor "w" has bytes 8 to 0 of the data, but [2] of F32 takes 8`},
		{`{"w":{"dtype":"F32","shape":[3],"data_offsets":[0,8]}}`, 8, `tensor "w" has bytes 0 to 8 of the data, but [3] of F32 takes 12`},
		{`{"w":{"dtype":"F33","shape":[2],"data_offsets":[0,8]}}`, 8, `tensor "w" has the type "F33"`},
		{`{"w":{"dtype":"F4","shape":[3],"data_offsets":[0,1]}}`, 1, `tensor "w", [3] of F4, does not fill a whole number of bytes`},
		{`{"w":{"dtype":"F32","shape":[4294967296,4294967296],"data_offsets":[0,0]}}`, 0, `tensor "w" has the invalid shape`},
		{`{"w":{"dtype":"F32","shape":null,"data_offsets":[0,4]}}`, 4, `the shape of tensor "w" is <nil>, expected [`},
		{`{"w":{"dtype":"F32","shape":[-1],"data_offsets":[0,4]}}`, 4, `the shape of tensor "w" has -1, expected non-negative integers`},
		{`{"w":{"dtype":"F32","shape":[1.0],"data_offsets":[0,4]}}`, 4, `the shape of tensor "w" has 1.0`},
		{`{"w":{"dtype":"F32","shape":["1"],"data_offsets":[0,4]}}`, 4, `the shape of tensor "w" has 1`},
		{`{"w":{"dtype":"F32","shape":[1],"data_offsets":[4]}}`, 4, `the data_offsets of tensor "w" are [4], expected two`},
		{`{"w":{"dtype":7,"shape":[1],"data_offsets":[0,4]}}`, 4, `the dtype of tensor "w" is 7, expected a string`},
		{`{"w":{"dtype":"F32","dtype":"I32","shape":[1],"data_offsets":[0,4]}}`, 4, `tensor "w" has "dtype" twice`},
		{`{"w":{"dtype":"F32","data_offsets":[0,4]}}`, 4, `tensor "w" has no shape`},
		{`{"w":5}`, 0, `tensor "w" is 5, expected {`},
		{`{"__metadata__":5}`, 0, `__metadata__ is 5, expected {`},
		{`{"__metadata__":{"steps":5}}`, 0, `"steps" in __metadata__ is 5, expected a string`},
		{`{"w":` + w, 8, `invalid JSON: unexpected end of JSON input`},
		{`{"w":` + w + `}}`, 8, `invalid JSON: invalid character '}'`},
		{`{"w":` + w + `} 5`, 8, `5 follows the JSON`},
		{` {"w":` + w + `}`, 8, `this is not a safetensors file: its 71 bytes begin with "7\x00`},
		{`["w"]`, 0, `this is not a safetensors file`},
		{"{\"\xff\":" + w + `}`, 8, `its header is not UTF-8`},
		{``, 0, `this is not a safetensors file`},
	} {
		_, err := parsed(fileOf(tt.header, make([]byte, tt.data)...))
		if err == nil || !strings.HasPrefix(err.Error(), "m.safetensors: ") || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s and %d bytes: error %v\nwant %s", tt.header, tt.data, err, tt.want)
		}
	}
}

func TestWriteRefuses(t *testing.T) {
	w := []float32{1, 2}
	short := Of("w", w, 3)
	failing := Part{Tensor{"w", F32, []int{2}}, func(io.Writer) error { return io.ErrNoProgress }}
	var endless []Part
	for _, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
		endless = append(endless, Part{Tensor: Tensor{name, U8, []int{1 << 30, 1 << 30}}})
	}
	for want, parts := range map[string][]Part{
		`two tensors have the name "w"`:                       {Of("w", w), Of("w", w)},
		`a tensor cannot have the name "__metadata__"`:        {Of(metadataKey, w)},
		`a tensor cannot have the name "\xff"`:                {Of("\xff", w)},
		`tensor "w": got 8 bytes, expected 12 for [3] of F32`: {short},
		`write tensor "w": more bytes than its shape`:         {Of("w", w, 1)},
		`write tensor "w": multiple Read calls`:               {failing},
		`tensor "w" has the invalid shape [-2]`:               {Of("w", w, -2)},
		`with tensor "h" the file would exceed the maximum`:   endless,
	} {
		if err := Write(io.Discard, nil, parts...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %s", err, want)
		}
	}
	if err := Write(io.Discard, map[string]string{"a": "\xff"}); err == nil || !strings.Contains(err.Error(), "not UTF-8") {
		t.Errorf("metadata that is no text: error %v", err)
	}
}

// A file that cannot be finished leaves the one before it, and nothing else.
func TestWriteFileWholeOrNotAtAll(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "m.safetensors")
	if err := WriteFile(path, nil, Of("w", []float32{1})); err != nil {
		t.Fatal(err)
	}
	full := errors.New("the disk is full")
	failing := Part{Tensor{"w", F32, []int{1 << 20}}, func(w io.Writer) error {
		_, err := w.Write(make([]byte, 3<<20))
		return errors.Join(err, full)
	}}
	if err := WriteFile(path, nil, failing); !errors.Is(err, full) || !strings.Contains(err.Error(), path) {
		t.Errorf("error %v, want %v and the path", err, full)
	}
	f, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	same[float32](t, f, "w", 1)
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
		t.Errorf("in the folder are %v, error %v; want the file alone", left, err)
	}
}

// Neither writing nor opening takes memory for what the tensors have.
func TestNoSecondCopy(t *testing.T) {
	w := make([]float32, 16<<20)
	path := filepath.Join(t.TempDir(), "m.safetensors")
	took := allocated(func() {
		if err := WriteFile(path, nil, Of("w", w), Of("b", []float32{7})); err != nil {
			t.Error(err)
		}
	})
	took += allocated(func() {
		f, err := Open(path)
		if err != nil {
			t.Error(err)
			return
		}
		defer f.Close()
		same[float32](t, f, "b", 7)
	})
	if took > 4<<20 {
		t.Errorf("%d bytes of memory for a file of %d", took, 4*len(w))
	}
}

func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// touched remembers which bytes were read.
type touched struct {
	*bytes.Reader
	bytes map[int64]bool
}

func (r touched) ReadAt(b []byte, at int64) (int, error) {
	for i := range b {
		r.bytes[at+int64(i)] = true
	}
	return r.Reader.ReadAt(b, at)
}

func TestReadsOneTensorOnly(t *testing.T) {
	var b bytes.Buffer
	if err := Write(&b, nil, Of("a", make([]uint8, 100)), Of("b", []uint8{1, 2, 3}), Of("c", make([]uint8, 100))); err != nil {
		t.Fatal(err)
	}
	r := touched{bytes.NewReader(b.Bytes()), make(map[int64]bool)}
	f, err := New(r, int64(b.Len()), "m")
	if err != nil {
		t.Fatal(err)
	}
	clear(r.bytes)
	same[uint8](t, f, "b", 1, 2, 3)
	if len(r.bytes) != 3 {
		t.Errorf("%d bytes were read for a tensor of 3", len(r.bytes))
	}
}

// A file that is cut off while it is open says which tensor is lost.
func TestCutOffLater(t *testing.T) {
	path := filepath.Join(t.TempDir(), "m")
	if err := WriteFile(path, nil, Of("w", make([]float32, 10))); err != nil {
		t.Fatal(err)
	}
	f, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(path, info.Size()-4); err != nil {
		t.Fatal(err)
	}
	if _, err := Elements[float32](f, "w"); !errors.Is(err, io.ErrUnexpectedEOF) || !strings.Contains(err.Error(), `tensor "w", byte 36 of 40`) {
		t.Errorf("error %v, want it to name the tensor and the byte", err)
	}
}

func TestIndex(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for i, name := range []string{"a", "b"} {
		if err := WriteFile(filepath.Join(dir, name), map[string]string{"format": "pt"}, Of(name, []int8{int8(i)})); err != nil {
			t.Fatal(err)
		}
	}
	f, err := Open(write("model.safetensors.index.json", `{"metadata":{"total_size":2},"weight_map":{"b":"b","a":"a"}}`))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	same[int8](t, f, "a", 0)
	same[int8](t, f, "b", 1)
	if f.Metadata()["format"] != "pt" || len(f.Tensors()) != 2 || f.Size() != 2*(8+88+1) {
		t.Errorf("metadata %v, tensors %v, %d bytes", f.Metadata(), f.Tensors(), f.Size())
	}
	all, err := Open(dir)
	if err != nil {
		t.Fatalf("the folder of an index: %v", err)
	}
	defer all.Close()
	same[int8](t, all, "b", 1)
	for text, want := range map[string]string{
		`{"weight_map":{"c":"a"}}`:         `lists tensor "c" in a, but that file does not contain it`,
		`{"weight_map":{"a":"../a"}}`:      `the file of tensor "a" is "../a", expected a safetensors file in the directory of the index`,
		`{"weight_map":{"a":"x.json"}}`:    `the file of tensor "a" is "x.json"`,
		`{"weight_map":{"a":"gone"}}`:      `gone: no such file`,
		`{"weight_map":{"a":1}}`:           `the file of tensor "a" is 1, expected a string`,
		`{"weight_map":{"a":"a","a":"b"}}`: `weight_map has "a" twice`,
		`{"model_type":"x"}`:               `has no weight_map`,
		`{"weight_map":`:                   `unexpected EOF`,
	} {
		if _, err := Open(write("x.json", text)); err == nil || !strings.Contains(err.Error(), "x.json: ") || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %s", text, err, want)
		}
	}
}

// A path may begin with ~, but a name in an index may not.
func TestHomeFolder(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("USERPROFILE", home)
	t.Chdir(t.TempDir())
	if err := WriteFile("~/m.safetensors", nil, Of("w", []int8{7})); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{filepath.Join(home, "m.safetensors"), "~/m.safetensors", "~"} {
		f, err := Open(path)
		if err != nil {
			t.Fatal(err)
		}
		same[int8](t, f, "w", 7)
		f.Close()
	}
	if err := os.WriteFile("index.json", []byte(`{"weight_map":{"w":"~/m.safetensors"}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open("index.json"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("an index that names a file in ~: error %v, want %v", err, os.ErrNotExist)
	}
}

// Of what is accepted every tensor can be read, and it comes back from a file of ours.
func FuzzParse(f *testing.F) {
	f.Add(fileOf(`{"w":{"dtype":"F32","shape":[2],"data_offsets":[0,8]}}`, make([]byte, 8)...))
	f.Add(fileOf(`{"__metadata__":{"a":"b"},"b":{"dtype":"BOOL","shape":[],"data_offsets":[2,3]},"h":{"dtype":"F16","shape":[1,1],"data_offsets":[0,2]}}  `, 1, 2, 3))
	f.Add(fileOf(`{"e":{"dtype":"U8","shape":[0,9],"data_offsets":[0,0]}}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		file, err := parsed(b)
		if err != nil {
			return
		}
		var parts []Part
		for _, info := range file.Tensors() {
			parts = append(parts, Part{info, func(w io.Writer) error {
				r, err := file.Reader(info.Name)
				if err == nil {
					_, err = io.Copy(w, r)
				}
				return err
			}})
		}
		var again bytes.Buffer
		if err := Write(&again, file.Metadata(), parts...); err != nil {
			t.Fatalf("%q cannot be written again: %v", b, err)
		}
		copied, err := parsed(again.Bytes())
		if err != nil {
			t.Fatalf("%q became %q: %v", b, again.Bytes(), err)
		}
		for _, info := range file.Tensors() {
			if got, _ := copied.Tensor(info.Name); got.String() != info.String() {
				t.Errorf("%v became %v", info, got)
			}
		}
	})
}

// An index never leads out of its folder.
func FuzzIndex(f *testing.F) {
	f.Add([]byte(`{"metadata":{"total_size":2},"weight_map":{"b":"b","a":"a"}}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		files, err := parseIndex(b)
		for name, file := range files {
			if err == nil && !filepath.IsLocal(file) {
				t.Errorf("tensor %q is taken from %q", name, file)
			}
		}
	})
}
