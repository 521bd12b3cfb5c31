package main

import (
	"bytes"
	"fmt"
	"image"
	"image/png"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/data"
)

var byDefault tableOptions

// drawn is an image with ink from the darkest to the palest, and none at its corners.
func drawn() []byte {
	pixels := make([]byte, imageBytes)
	pixels[100], pixels[101], pixels[102] = 255, 51, 1
	return pixels
}

// tableOf writes an image as a line, with the digit before or behind it, or without.
func tableOf(t *testing.T, names, first, pixel string, most float64, last string) string {
	t.Helper()
	fields := []string{first}
	for _, p := range drawn() {
		fields = append(fields, fmt.Sprintf(pixel, float64(p)*most/255))
	}
	fields = slices.DeleteFunc(append(fields, last), func(f string) bool { return f == "" })
	path := filepath.Join(t.TempDir(), "digits.csv")
	if err := os.WriteFile(path, []byte(names+strings.Join(fields, ",")+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestSameTable: images and digits are the same whether pixels go to 255 or to 1, and wherever the
// digit stands.
func TestSameTable(t *testing.T) {
	pixels := strings.Repeat("pixel,", imageBytes)
	for _, tt := range []struct {
		names, first, pixel string
		most                float64
		last, label, want   string
	}{
		{"", "7", "%.0f", 255, "", "", "column 1"},
		{"", "7.0", "%.1f", 255, "", "", "column 1"},
		{"", `"7"`, `"%.0f"`, 255, "", "", "column 1"},
		{"", "7", "%.4f", 1, "", "", "column 1"},
		{"", "", "%.0f", 255, "7", "", "column 785"},
		{"", "", "%.4f", 1, "7", "", "column 785"},
		{"label," + strings.TrimSuffix(pixels, ",") + "\n", "7", "%.0f", 255, "", "", "column label"},
		{pixels + "class\n", "", "%.0f", 255, "7", "", "column class"},
		{pixels + "class\n", "", "%.0f", 255, "0", "", "column class"},
		{"Labels," + strings.TrimSuffix(pixels, ",") + "\n", "0", "%.0f", 255, "", "", "column Labels"},
		{pixels + "what\n", "", "%.0f", 255, "7", "what", "column what"},
		{"", "", "%.0f", 255, "7", "785", "column 785"},
		{"", "", "%.0f", 255, "", "", ""},
	} {
		o := tableOptions{Options: data.Options{Label: tt.label}}
		if tt.most == 1 {
			o.pixels = "0-1"
		}
		s, digit, err := readTable(tableOf(t, tt.names, tt.first, tt.pixel, tt.most, tt.last), o)
		if err != nil || digit != tt.want || !slices.Equal(s.pixels, drawn()) || tt.want != "" && !strings.Contains(tt.first+tt.last, fmt.Sprint(s.labels[0])) {
			t.Errorf("%.20q, digits %q and %q, pixels %s: took %q, want %q, error %v", tt.names, tt.first, tt.last, tt.pixel, digit, tt.want, err)
		}
	}
}

// Columns that were sorted by their names, pixel10 before pixel2, are still those of an image.
func TestSortedColumns(t *testing.T) {
	order := sequence(0, imageBytes)
	slices.SortFunc(order, func(a, b int) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
	names, values := "label", "7"
	for _, i := range order {
		names += fmt.Sprint(",pixel", i)
		values += fmt.Sprint(",", drawn()[i])
	}
	path := filepath.Join(t.TempDir(), "sorted.csv")
	if err := os.WriteFile(path, []byte(names+"\n"+values+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if s, _, err := readTable(path, byDefault); err != nil || !slices.Equal(s.pixels, drawn()) {
		t.Errorf("the image is another one, error %v", err)
	}
}

// Digits that are dark on a light ground become as those of MNIST are; then corners are 255, and no digits.
func TestDarkDigits(t *testing.T) {
	var b strings.Builder
	for _, p := range drawn() {
		fmt.Fprint(&b, 255-int(p), ",")
	}
	path := filepath.Join(t.TempDir(), "dark.csv")
	if err := os.WriteFile(path, []byte(b.String()+"7\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s, digit, err := readTable(path, tableOptions{pixels: "255-0"})
	if err != nil || digit != "column 785" || s.labels[0] != 7 || !slices.Equal(s.pixels, drawn()) {
		t.Errorf("took %q for the digit, error %v", digit, err)
	}
}

// Where nothing tells, the user has to.
func TestWhereIsTheDigit(t *testing.T) {
	for _, tt := range []struct{ first, last, label, want string }{
		{"0", "", "", "pass -label 1 or -label 785"},
		{"0", "", "digit", "-label digit: no such column; the table's 785 columns are 1, 2, …, 785"},
		{"", "", "1", "only the 784 pixel columns, and no label column"},
		{"12", "", "", "the label in column 1 is 12, expected 0 to 9"},
	} {
		_, _, err := readTable(tableOf(t, "", tt.first, "%.0f", 255, tt.last), tableOptions{Options: data.Options{Label: tt.label}})
		if err == nil || !strings.Contains(strings.ToLower(err.Error()), tt.want) {
			t.Errorf("digit %q, -label %q: error %v, want it to say %q", tt.first, tt.label, err, tt.want)
		}
	}
}

// TestTableFlags: the flags that errors ask for make a table readable, and the run says what it has read.
func TestTableFlags(t *testing.T) {
	text := "exported\nfile:digit" + strings.Repeat(":pixel", imageBytes) + "\n"
	for i := range 20 {
		text += fmt.Sprintf("gr\xfcn%d.png:%d%s\n", i, i%2, strings.Repeat(":0", imageBytes))
	}
	path := filepath.Join(dirOf(t, map[string][]byte{"t.csv": []byte(text + "the end\n")}), "t.csv")
	args := []string{"-steps", "1", "-hidden", "4", "-data", path, "-comma", ":", "-header", "2", "-footer", "1", "-decimal", ",", "-encoding", "latin1"}
	if err := run(t.Context(), args, io.Discard, io.Discard); err == nil || !strings.HasSuffix(err.Error(), `file ("grün0.png", …). Leave them out with -without`) {
		t.Errorf("with the names of files: %v", err)
	}
	var out strings.Builder
	if err := run(t.Context(), append(args, "-without", "file"), &out, io.Discard); err != nil || !strings.Contains(out.String(), "the labels are in column digit; the digits 0 to 9 occur [10 10 0 0 0 0 0 0 0 0] times") {
		t.Errorf("%s, error %v", &out, err)
	}
}

// TestTableAdvice: an error offers no option that this program lacks.
func TestTableAdvice(t *testing.T) {
	row := strings.Repeat(",0", imageBytes) + "\n"
	for _, tt := range []struct{ usual, last, want string }{
		{"ann", "Ann", "name the column in -without"},
		{"ann", "bob", "exclude the column with -without"},
		{"7", "seven", "name the column in -without"},
	} {
		text := "writer" + strings.Repeat(",pixel", imageBytes) + "\n" + strings.Repeat(tt.usual+row, 20) + tt.last + row
		path := filepath.Join(dirOf(t, map[string][]byte{"t.csv": []byte(text)}), "t.csv")
		if _, _, err := readTable(path, byDefault); err == nil || !strings.HasSuffix(err.Error(), tt.want) {
			t.Errorf("%s after %s: error %v, want it to end in %q", tt.last, tt.usual, err, tt.want)
		}
	}
}

// TestFolderOfImages: images in the folders of their digits are what they are in MNIST's files, also where
// some are set apart to test with.
func TestFolderOfImages(t *testing.T) {
	s := generate(3, 0, 20)
	files := make(map[string][]byte)
	for i, digit := range s.labels {
		var b bytes.Buffer
		if err := png.Encode(&b, &image.Gray{Pix: s.pixels[i*imageBytes:][:imageBytes], Stride: side, Rect: image.Rect(0, 0, side, side)}); err != nil {
			t.Fatal(err)
		}
		files[fmt.Sprintf("MNIST [png]/Training/%d/%02d.png", digit, i)] = b.Bytes()
		if i < 7 {
			files[fmt.Sprintf("MNIST [png]/testing/%d/%02d.png", digit, i)] = b.Bytes()
			files[fmt.Sprintf("MNIST [png]/val/%d/%02d.png", digit, i)] = b.Bytes()
		}
		if i < 3 { // of several folders to test with, the last counts
			files[fmt.Sprintf("MNIST [png]/test/%d/%02d.png", digit, i)] = b.Bytes()
		}
	}
	dir := filepath.Join(dirOf(t, files), "MNIST [png]")
	for path, want := range map[string][2]int{dir: {20, 7}, dir + "/Training": {16, 4}} {
		train, test, err := readDataSet(path, byDefault)
		if err != nil || train.count() != want[0] || test.count() != want[1] {
			t.Fatalf("%s: %v, error %v, want %v images", path, train, err, want)
		}
		if strings.Contains(train.remark, "images in test, val are left out") != (path == dir) {
			t.Errorf("%s: the remark is %q", path, train.remark)
		}
	}
	all, known, err := readDigits(dir+"/Training", byDefault)
	if err != nil || known != "folders" || all.count() != 20 {
		t.Fatalf("to predict: %v, by its %s, error %v", all, known, err)
	}
	order := slices.SortedStableFunc(slices.Values(sequence(0, 20)), func(a, b int) int { return int(s.labels[a]) - int(s.labels[b]) })
	for i, of := range order {
		if all.labels[i] != s.labels[of] || !bytes.Equal(all.pixels[i*imageBytes:][:imageBytes], s.pixels[of*imageBytes:][:imageBytes]) {
			t.Errorf("image %d is not number %d, a %d", i, of, s.labels[of])
		}
	}
}
