package torchfile

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/torchfile/strided"
	"github.com/ringrun/ringrun/ring/ringtest"
)

var pythonFlag = flag.String("python", "", "the `program` that imports torch; default: python3, or that of the system")

var seeds = []string{"testdata/seed.zip", "testdata/seed.legacy"}

// A leaf is a tensor or a scalar, as testdata/save.py describes it.
type leaf struct {
	Type    string
	Shape   []int
	Data    []byte
	Scalar  any
	Integer *int64
}

func TestAgainstTorch(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	python := exec.Command(findTorch(t), "-")
	python.Stdin = bytes.NewReader(contentOf(t, "testdata/save.py"))
	python.Dir = t.TempDir()
	if out, err := python.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	descriptions, _ := filepath.Glob(filepath.Join(python.Dir, "*.json"))
	if len(descriptions) == 0 {
		t.Fatal("the script wrote no files")
	}
	for _, description := range descriptions {
		path := strings.TrimSuffix(description, ".json")
		t.Run(filepath.Base(path), func(t *testing.T) { compare(t, path, description) })
	}
}

func compare(t *testing.T, path, description string) {
	var want struct {
		Complete bool
		Leaves   map[string]leaf
	}
	if err := json.Unmarshal(contentOf(t, description), &want); err != nil {
		t.Fatal(err)
	}

	f, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	got, err := leavesOf(f)
	if err != nil {
		t.Fatal(err)
	}

	for name, wanted := range want.Leaves {
		if found, ok := got[name]; !ok || !reflect.DeepEqual(found, wanted) {
			t.Errorf("%s: got %v (present: %t), want %v", name, found, ok, wanted)
		}
		delete(got, name)
	}
	if want.Complete && len(got) > 0 {
		t.Errorf("unexpected: %v", got)
	}
}

func TestOtherFormats(t *testing.T) {
	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	if _, err := w.Create("results/data.pkl"); err != nil || w.Close() != nil {
		t.Fatal("cannot make an archive:", err)
	}

	for name, content := range map[string][]byte{
		"empty":            nil,
		"log":              []byte("step 1: loss 0.5\n"),
		"pickle":           []byte("\x80\x02K\x01."),
		"zip":              archive.Bytes(),
		"two archives":     bytes.Repeat(contentOf(t, seeds[0]), 2),
		"two legacy files": bytes.Repeat(contentOf(t, seeds[1]), 2),
	} {
		if _, err := readBytes(content); !errors.Is(err, ErrFormat) {
			t.Errorf("%s: got %v, want ErrFormat", name, err)
		}
	}
	if _, err := Open(t.TempDir()); !errors.Is(err, ErrFormat) {
		t.Errorf("folder: got %v, want ErrFormat", err)
	}
}

func TestCutOff(t *testing.T) {
	const recognisable = 64
	for _, seed := range seeds {
		content := contentOf(t, seed)
		for n := range len(content) {
			if _, err := readBytes(content[:n]); err == nil || (n >= recognisable && errors.Is(err, ErrFormat)) {
				t.Fatalf("%d bytes of %s: got %v, want a report of damage", n, seed, err)
			}
		}
	}
}

func TestDamagedElements(t *testing.T) {
	f, err := readBytes(bytes.Replace(contentOf(t, seeds[0]), []byte("ABCD"), []byte("ABCE"), 1))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := leavesOf(f); err == nil || !strings.Contains(err.Error(), "checksum") {
		t.Errorf("got %v, want a wrong checksum", err)
	}
}

func TestDamagedPickles(t *testing.T) {
	for pickle, want := range map[string]string{
		"\x8e\x00\x00\x00\x00\x00\x01\x00\x00": "longer than the rest",
		"h\x07":                                "unknown object",
		"}(Nu":                                 "without a value",
		"N" + strings.Repeat("\x85", 10000):    "nested too deeply",
	} {
		if _, err := readBytes(legacyFile(pickle)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.20q: got %v, want %q", pickle, err, want)
		}
	}
}

func TestSetsOfInstancesHaveNoOrder(t *testing.T) {
	const one, two = "cm\nC\n)\x81K\x01b", "cm\nC\n)\x81K\x02b" // instances of m.C with the states 1 and 2
	a, errA := readBytes(legacyFile("(" + one + two + "\x91"))
	b, errB := readBytes(legacyFile("(" + two + one + "\x91"))
	if err := errors.Join(errA, errB); err != nil {
		t.Fatal(err)
	}
	if len(a.Scalars) != 4 || !reflect.DeepEqual(a.Scalars, b.Scalars) {
		t.Errorf("got %v and %v, want the same four scalars", a.Scalars, b.Scalars)
	}
}

// A countingReader counts the bytes that are read.
type countingReader struct {
	io.ReaderAt
	bytes int
}

func (r *countingReader) ReadAt(p []byte, offset int64) (int, error) {
	r.bytes += len(p)
	return r.ReaderAt.ReadAt(p, offset)
}

func TestColumnsShareARead(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection would empty the window

	const n = 100
	stored := &countingReader{ReaderAt: bytes.NewReader(make([]byte, n*n))}
	element, _ := dtypeNamed("uint8")
	matrix := &storage{newRecord(io.NewSectionReader(stored, 0, n*n), noChecksum), element}
	onlyN := &object{items: []any{int64(n)}}
	for i := range int64(n) {
		column, err := torchTensor([]any{matrix, i, onlyN, onlyN}, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := column.write(io.Discard); err != nil {
			t.Fatal(err)
		}
	}
	if stored.bytes != n*n {
		t.Errorf("read %d bytes of a matrix of %d", stored.bytes, n*n)
	}
}

// FuzzRead checks that an accepted file has unique names, and tensors as long as their shapes.
func FuzzRead(f *testing.F) {
	for _, seed := range seeds {
		f.Add(contentOf(f, seed))
	}
	f.Add(legacyFile("}q\x00(h\x00\x8f(h\x00N\x90K\x01h\x00u"))

	f.Fuzz(func(t *testing.T, content []byte) {
		file, err := readBytes(content)
		if err != nil {
			return
		}

		for _, part := range file.Tensors {
			if _, taken := file.Scalars[part.Name]; taken {
				t.Errorf("%q occurs twice", part.Name)
			}
			file.Scalars[part.Name] = nil

			var data bytes.Buffer
			element, _ := strided.TypeNamed(string(part.Type))
			if part.Len() < 1<<20 && part.Write(&data) == nil && data.Len() != part.Len()*element.Size {
				t.Errorf("%v has %d bytes", part.Tensor, data.Len())
			}
		}
	})
}

func findTorch(t *testing.T) string {
	if *pythonFlag != "" {
		return *pythonFlag
	}
	pythons := []string{"python3", "/usr/bin/python3"}
	i := slices.IndexFunc(pythons, func(python string) bool {
		return exec.Command(python, "-c", "import importlib.util as u; assert u.find_spec('torch')").Run() == nil
	})
	if i < 0 {
		t.Skip("no Python with torch (Debian: python3-torch)")
	}
	return pythons[i]
}

func contentOf(t testing.TB, path string) []byte {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return content
}

// legacyFile wraps the instructions of a pickle that has no storages.
func legacyFile(instructions string) []byte {
	return []byte("\x80\x02" + legacyMagic + "N.N." + instructions + ".].")
}

func readBytes(content []byte) (*File, error) {
	return read(io.NewSectionReader(bytes.NewReader(content), 0, int64(len(content))))
}

func leavesOf(f *File) (map[string]leaf, error) {
	leaves := map[string]leaf{}
	for name, value := range f.Scalars {
		if n, ok := value.(int64); ok {
			leaves[name] = leaf{Integer: &n}
		} else {
			leaves[name] = leaf{Scalar: value}
		}
	}

	for _, part := range f.Tensors {
		data := bytes.NewBuffer([]byte{})
		if err := part.Write(data); err != nil {
			return nil, err
		}
		element, _ := strided.TypeNamed(string(part.Type))
		leaves[part.Name] = leaf{Type: element.TorchName, Shape: part.Shape, Data: data.Bytes()}
	}
	return leaves, nil
}
