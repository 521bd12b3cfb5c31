package data

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"image/color"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"
)

// say returns all that a set says, for comparison.
func say(s *Set) string {
	var out strings.Builder
	fmt.Fprintln(&out, s.Shape(), s.Classes())
	x, y := make([]float32, s.Width()), make([]float32, s.Outputs())
	for i := range s.Len() {
		if err := s.Read(i, x, y); err != nil {
			return err.Error()
		}
		fmt.Fprintln(&out, x, y)
	}
	return out.String()
}

func write(t testing.TB, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func open(t testing.TB, name, text string, o Options) (*Set, error) {
	t.Helper()
	s, err := Open(write(t, name, text), o)
	if err == nil {
		t.Cleanup(func() { s.Close() })
	}
	return s, err
}

const flowers = `sepal,petal,species
5.1,1400,setosa
4.9,0.25,setosa
7,4.5,versicolor
6.5,-2,virginica
`

const flowersSay = `[2] [setosa versicolor virginica]
[5.1 1400] [1 0 0]
[4.9 0.25] [1 0 0]
[7 4.5] [0 1 0]
[6.5 -2] [0 0 1]
`

// TestSameTable: a table means the same however it was saved.
func TestSameTable(t *testing.T) {
	replace := func(old, new string) string { return strings.ReplaceAll(flowers, old, new) }
	wide := utf16.Encode([]rune("\ufeff" + flowers))
	var utf16le, zipped bytes.Buffer
	for _, c := range wide {
		utf16le.Write([]byte{byte(c), byte(c >> 8)})
	}
	zip := gzip.NewWriter(&zipped)
	fmt.Fprint(zip, flowers)
	zip.Close()
	semicolons := strings.NewReplacer(",", ";", ".", ",")
	for name, text := range map[string]string{
		"clean":                flowers,
		"byte-order mark":      "\ufeff" + flowers,
		"UTF-16":               utf16le.String(),
		"gzip":                 zipped.String(),
		"Weka":                 strings.Replace(flowers, "sepal,petal,species", "% flowers\n@RELATION flowers\n\n@ATTRIBUTE 'sepal' REAL\n@attribute petal\treal\n@ATTRIBUTE species {setosa,virginica}\n\n@DATA\n% of three kinds", 1),
		"Windows":              replace("\n", "\r\n"),
		"an old Mac":           replace("\n", "\r"),
		"tabs":                 replace(",", "\t"),
		"spaces":               replace(",", "   "),
		"bars":                 replace(",", "|"),
		"a space after commas": replace(",", ", "),
		"decimal commas":       semicolons.Replace(flowers),
		"thousands, too":       strings.ReplaceAll(semicolons.Replace(flowers), "1400", "1.400,00"),
		"English thousands":    replace("1400", `"1,400.00"`),
		"spaced thousands":     replace("1400", "1 400"),
		"a printed minus":      replace("-2", "\u22122"),
		"Excel's first line":   "sep=;\n" + replace(",", ";"),
		"a title":              "Flowers of 2024\n\n" + flowers,
		"a title of Excel":     "Flowers of 2024,,\n,,\n" + flowers,
		"empty lines":          replace("7,", "\n,,\n7,") + "\n\n,,\n",
		"no end of line":       strings.TrimSuffix(flowers, "\n"),
		"quotes":               replace("setosa", `"setosa"`),
		"comments":             "# flowers\n" + replace("7,", "# now others\n7,"),
		"names as numpy's":     "# " + flowers,
		"no names":             flowers[strings.Index(flowers, "\n")+1:],
		"an index of pandas":   ",sepal,petal,species\n0,5.1,1400,setosa\n1,4.9,0.25,setosa\n2,7,4.5,versicolor\n3,6.5,-2,virginica\n",
		"a comma at each end":  replace("\n", ",\n"),
		"the label first":      "species,sepal,petal\nsetosa,5.1,1400\nsetosa,4.9,0.25\nversicolor,7,4.5\nvirginica,6.5,-2\n",
		"JSON Lines":           `{"sepal":5.1,"petal":1400,"species":"setosa"}` + "\n" + `{"petal":0.25,"sepal":4.9,"species":"setosa"}` + "\n\n" + `{"sepal":7,"petal":4.5,"species":"versicolor"}` + "\r\n" + `{"sepal":"6.5","petal":-2,"species":"virginica"}`,
		"a list in JSON":       "\ufeff[\n {\"sepal\": 5.1, \"petal\": 1400,\n  \"species\": \"setosa\"},\n" + `{"sepal":4.9,"petal":0.25,"species":"setosa"},{"sepal":7,"petal":4.5,"species":"versicolor"} , {"sepal":6.5,"petal":-2,"species":"virginica"}]` + "\n",
		"arrays in JSON":       `{"x":[5.1,1400],"label":"setosa"}{"x":[4.9,0.25],"label":"setosa"}{"x":[[7],[4.5]],"label":"versicolor"}{"label":"virginica","x":[6.5,-2]}`,
		"rows in JSON":         `[[5.1,1400,"setosa"],[4.9,0.25,"setosa"],[7,4.5,"versicolor"],[6.5,-2,"virginica"]]`,
		"a row a line":         `[5.1,1400,"setosa"]` + "\n" + `[4.9,0.25,"setosa"]` + "\n" + `[7,4.5,"versicolor"]` + "\n" + `[6.5,-2,"virginica"]`,
	} {
		s, err := open(t, "flowers", text, Options{})
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if got := say(s); got != flowersSay {
			t.Errorf("%s: got\n%swant\n%s", name, got, flowersSay)
		}
	}
}

// TestChoices: what options choose.
func TestChoices(t *testing.T) {
	const pixels = "label,0,1,2\n7,0,255,3\n-1,10,0,4\n7.0,20,51,5\n"
	for _, tt := range []struct {
		text string
		o    Options
		want string
	}{
		{pixels, Options{}, "[3] [-1 7]\n[0 255 3] [0 1]\n[10 0 4] [1 0]\n[20 51 5] [0 1]\n"},
		{pixels, Options{Numbers: true}, "[3] []\n[0 255 3] [7]\n[10 0 4] [-1]\n[20 51 5] [7]\n"},
		{pixels, Options{Label: "-", Columns: []string{"2", "label"}}, "[2] []\n[3 7] []\n[4 -1] []\n[5 7] []\n"},
		{pixels, Options{Scale: Unit, Columns: []string{"0", "1"}}, "[2] [-1 7]\n[0 1] [0 1]\n[0.5 0] [1 0]\n[1 0.2] [0 1]\n"},
		{"0,1,2,kind\n5,3,4,a\n5,3,4,a\n", Options{}, "[3] [a]\n[5 3 4] [1]\n[5 3 4] [1]\n"},
		{"0,1,a\n1,0,b\n1,1,a\n", Options{}, "[2] [a b]\n[0 1] [1 0]\n[1 0] [0 1]\n[1 1] [1 0]\n"},
		{"1,3,1\n1,5,2\n", Options{Scale: Standard, Label: "3"}, "[2] [1 2]\n[0 -1] [1 0]\n[0 1] [0 1]\n"},
		{`{"x":[1,2],"z":5,"label":true}{"x":[3,4],"z":6,"label":false}`, Options{Columns: []string{"x"}}, "[2] [false true]\n[1 2] [0 1]\n[3 4] [1 0]\n"},
	} {
		s, err := open(t, "table", tt.text, tt.o)
		if err != nil {
			t.Errorf("%+v: %v", tt.o, err)
		} else if got := say(s); got != tt.want {
			t.Errorf("%+v: got\n%swant\n%s", tt.o, got, tt.want)
		}
	}
}

// TestLike: a file to test with has the columns, classes and scale of that to train with.
func TestLike(t *testing.T) {
	train, err := open(t, "train", flowers, Options{Scale: Unit})
	if err != nil {
		t.Fatal(err)
	}
	test, err := open(t, "test", "species;other;petal;sepal\nversicolor;x;1400;4.9\nversicolor;y;-2;7\n", Options{Like: train})
	if err != nil {
		t.Fatal(err)
	}
	if got, want := say(test), "[2] [setosa versicolor virginica]\n[0 1] [0 1 0]\n[1 0] [0 1 0]\n"; got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
	if test, err = open(t, "test", "petal,sepal\n1400,4.9\n", Options{Like: train}); err != nil {
		t.Fatal(err)
	}
	if got, want := say(test), "[2] [setosa versicolor virginica]\n[0 1] [0 0 0]\n"; got != want {
		t.Errorf("without a label: got\n%swant\n%s", got, want)
	}
	pixels, err := open(t, "train", "label,0,1,2\n7,0,255,3\n1,10,0,4\n", Options{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err = open(t, "test", "label,0,2\n7,0,3\n1,10,4\n", Options{Like: pixels}); err == nil || !strings.Contains(err.Error(), `no column "1"`) {
		t.Errorf("a column that is missing: %v", err)
	}
	if _, err = open(t, "test", "sepal,petal,species\n1,2,rosa\n", Options{Like: train}); err == nil || !strings.Contains(err.Error(), "rosa") {
		t.Errorf("a class that the other has not: %v", err)
	}
}

// TestWrongTables: an error names the line and what to do.
func TestWrongTables(t *testing.T) {
	line := func(n int, text string) string {
		lines := strings.SplitAfter(flowers, "\n")
		lines[n-1] = text + "\n"
		return strings.Join(lines, "")
	}
	for _, tt := range []struct {
		text string
		o    Options
		want []string
	}{
		{"", Options{}, []string{"no samples"}},
		{"a,b,label\n", Options{}, []string{"no samples"}},
		{"@relation r\n@attribute a real\n@attribute b {x,y}\n@data\n{0 1, 1 y}\n", Options{}, []string{"sparse", "SparseToNonSparse"}},
		{line(3, ",1,setosa"), Options{}, []string{"line 3", "sepal", "no value", "Options.Fill", "Options.Without"}},
		{line(4, "7,long,setosa"), Options{}, []string{"line 4", "petal", `"long"`}},
		{line(4, "7,1e99,setosa"), Options{}, []string{"line 4", "petal", "1e99"}},
		{line(4, "7,setosa"), Options{}, []string{"line 4", "2 fields", "3"}},
		{"a,b,id\n1,2,0\n1,2\n3,4,2\n", Options{Label: "a"}, []string{"line 3", "2 fields"}},
		{"a,b,label\n\xe9t\xe9,1,0\n\xe9t\xe9,2,1\n", Options{}, []string{"line 2", "UTF-8"}},
		{line(5, "7,1,"), Options{}, []string{"line 5", "species", "no value"}},
		{line(4, "7,1,Setosa"), Options{}, []string{"line 4", `"Setosa"`, `"setosa"`, "one spelling"}},
		{"a;b;label\n1.234;12.500;0\n1;2;1\n", Options{}, []string{"line 2", "1.234", "whole number 1234"}},
		{"0,1,2\n5,3,4\n", Options{Label: "1"}, []string{"line 1", "0, 1, 2", "names"}},
		{"a,b\n1,2\n3,4\n", Options{}, []string{"Options.Label", "a, b"}},
		{"a,label\n1,2.5\n3,4\n", Options{}, []string{"line 2", "2.5", "Options.Numbers"}},
		{"a,label\n1,3\n1,4\n3,n/a\n2,3\n", Options{}, []string{"line 4", "no value"}},
		{"a,label\n1,\xe9t\xe9\n", Options{}, []string{"line 2", "UTF-8"}},
		{flowers, Options{Label: "color"}, []string{"Options.Label", `"color"`, "sepal, petal, species"}},
		{flowers, Options{Columns: []string{"species"}}, []string{"Options.Columns", "species", "label"}},
		{flowers, Options{Width: 3}, []string{"Options.Height"}},
		{flowers, Options{Readers: -1}, []string{"Options.Readers"}},
		{`{"x":[1,2],"label":1}` + "\n" + `{"x":[1],"label":2}`, Options{}, []string{"line 2", "x has 1 numbers here, but 2"}},
		{`{"x":1,"label":1}` + "\n" + `{"x":1,"label"}`, Options{}, []string{"line 2", "invalid character"}},
		{`{"x":1,"label":1}` + "\n" + `{"x":NaN,"label":1}`, Options{}, []string{"line 2", "write null"}},
		{`{"x":1,"label":1}` + "\n" + `{"x":null,"label":1}`, Options{}, []string{"line 2", "x", "no value"}},
		{`{"x":{"0":1,"1":2},"label":{"0":1,"1":0}}`, Options{}, []string{"one object", "lines=True"}},
		{`{"x":[1,2,3],"label":[0,1,0]}`, Options{}, []string{"one object"}},
		{`{"data":[{"x":1,"label":0},{"x":2,"label":1}]}`, Options{}, []string{"one object"}},
		{"PK\x03\x04", Options{}, []string{"CSV"}},
		{"\x7fELF\x02\x01\x00\x00\n", Options{}, []string{"line 1", "not text"}},
		{"\x00\x00\x08\x01", Options{}, []string{"data.IDX"}},
		{flowers + `7,1,"set` + strings.Repeat("osa\n", maxRecord/3), Options{}, []string{"8 MB", "quote"}},
	} {
		_, err := open(t, "table", tt.text, tt.o)
		if err == nil {
			t.Errorf("%.60q, %+v: no error, want %q", tt.text, tt.o, tt.want)
			continue
		}
		for _, part := range append(tt.want, "data: ") {
			if !strings.Contains(err.Error(), part) {
				t.Errorf("%.60q, %+v: %v; want %q in it", tt.text, tt.o, err, part)
			}
		}
	}
}

// TestChangedFile: what is written to while it is read is noticed, what takes its place is not used.
func TestChangedFile(t *testing.T) {
	path := write(t, "table", flowers)
	s, err := Open(path, Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := os.WriteFile(path+".new", []byte("other"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path, path+".old"); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
	if got := say(s); got != flowersSay {
		t.Errorf("after another file took its place: %s", got)
	}
	if err := os.WriteFile(path+".old", []byte(flowers+"1,2,setosa\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := say(s); !strings.Contains(got, "has changed") {
		t.Errorf("after a line was added: %s", got)
	}
}

// TestIndex: records are found behind the end of a block.
func TestIndex(t *testing.T) {
	var text strings.Builder
	for i := range 3*blockRecords + 1 {
		fmt.Fprintf(&text, "%d.5,%d\n", i*i, i%3)
	}
	s, err := open(t, "table", text.String(), Options{Label: "2"})
	if err != nil {
		t.Fatal(err)
	}
	x, y := make([]float32, 1), make([]float32, 3)
	for i := range s.Len() {
		if err := s.Read(i, x, y); err != nil || x[0] != float32(i*i)+0.5 || y[i%3] != 1 {
			t.Fatalf("sample %d is %v, %v, %v", i, x, y, err)
		}
	}
	if s.Len() != 3*blockRecords+1 {
		t.Errorf("%d samples", s.Len())
	}
	if err := s.Read(s.Len(), x, y); err == nil {
		t.Error("a sample behind the last")
	}
}

// TestSplit: every sample is in one of the parts.
func TestSplit(t *testing.T) {
	for _, n := range []int{1, 2, 9, 10, 11, 100} {
		all, err := Func(n, func(i int) ([]float32, []float32, error) { return []float32{float32(i)}, nil, nil }, Options{})
		if err != nil {
			t.Fatal(err)
		}
		train, test := all.Split(5)
		var got []int
		for _, s := range []*Set{train, test} {
			for i := range s.Len() {
				x := make([]float32, 1)
				if err := s.Read(i, x, nil); err != nil {
					t.Fatal(err)
				}
				got = append(got, int(x[0]))
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, count(0, n)) || test.Len() != n/5 {
			t.Errorf("%d samples: the parts have %v, %d to test", n, got, test.Len())
		}
	}
}

// FuzzTable: whatever a file has, it is refused, or all of it can be read.
func FuzzTable(f *testing.F) {
	for _, text := range []string{flowers, "# a b\n1 2\n", "sep=;\n1,5;a\n", `[{"x":[1,2],"label":"a"}]`, `{"x":1,"y":2}`, "[[1,2],[3,4]]", "\"a\",\"", "1.234,5;x\n", "[", "{\"a\":[]}", ",,\n",
		"@relation r\n@attribute a real\n@attribute 'b' {x}\n@data\n1,'x\\'' %\n", "Title, 1\n\n,2019,y\ncm,,\n0,5 kg,a\nTotal,5 kg,b\r"} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		s, err := open(t, "table", string(text), Options{})
		if err != nil {
			return
		}
		x, y := make([]float32, s.Width()), make([]float32, s.Outputs())
		for i := range s.Len() {
			if err := s.Read(i, x, y); err != nil {
				t.Fatalf("%q was opened, and sample %d is not read: %v", text, i, err)
			}
			for _, v := range x {
				if v-v != 0 {
					t.Fatalf("%q: sample %d has %v", text, i, v)
				}
			}
		}
	})
}

// TestFingerprint: what is the same data has the same one, however it is saved, and other data or
// options have another.
func TestFingerprint(t *testing.T) {
	print := func(s *Set, err error) uint64 {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		p, err := s.fingerprint()
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	images, labels := idxText(8, []int{2, 1, 2}, 0, 255, 51, 0), idxText(8, []int{2}, 1, 0)
	idx := func(images, labels string) (*Set, error) {
		return IDX(write(t, "images", images), write(t, "labels", labels), Options{})
	}
	white, black := pngOf(picture(1, 1, color.White)), pngOf(picture(9, 9, color.Black))
	train, test := func() (a, b *Set) {
		s, err := open(t, "table", flowers, Options{})
		if err != nil {
			t.Fatal(err)
		}
		return s.Split(2)
	}()
	table := print(open(t, "table", flowers, Options{}))
	long := flowers + strings.Repeat("5,1,setosa\n", 100) // 2 lines are none of those that are compared
	other := strings.Replace(long, "5,1,setosa\n5,1", "5,2,setosa\n5,0.5", 1)
	if again := print(open(t, "other", strings.ReplaceAll(flowers, ",", ";"), Options{})); again != table {
		t.Error("the same table has another fingerprint when it is saved with semicolons")
	}
	seen := map[uint64]string{}
	for name, p := range map[string]uint64{
		"a table":             table,
		"another number":      print(open(t, "table", strings.ReplaceAll(flowers, "4.9", "4.8"), Options{})),
		"another label":       print(open(t, "table", strings.ReplaceAll(flowers, "4.5,versicolor", "4.5,virginica"), Options{})),
		"another scale":       print(open(t, "table", flowers, Options{Scale: Unit})),
		"another column":      print(open(t, "table", flowers, Options{Columns: []string{"sepal"}})),
		"without a column":    print(open(t, "table", flowers, Options{Without: []string{"sepal"}})),
		"numbers as texts":    print(open(t, "table", flowers, Options{Texts: []string{"sepal"}})),
		"filled in":           print(open(t, "table", flowers, Options{Fill: true})),
		"a mean":              print(open(t, "table", long, Options{Fill: true})),
		"another mean":        print(open(t, "table", other, Options{Fill: true})),
		"half of it":          print(train, nil),
		"the other half":      print(test, nil),
		"images":              print(idx(images, labels)),
		"other images":        print(idx(images[:len(images)-1]+"x", labels)),
		"images, other label": print(idx(images, labels[:len(labels)-1]+"\x01")),
		"a folder":            print(Open(folder(t, map[string]string{"a/1.png": white}), Options{Width: 1, Height: 1})),
		"another image":       print(Open(folder(t, map[string]string{"a/1.png": black}), Options{Width: 1, Height: 1})),
	} {
		if seen[p] != "" {
			t.Errorf("%s and %s have the same fingerprint", name, seen[p])
		}
		seen[p] = name
	}
}
