package weights_test

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

// A model goes into a file under the names and in the layout of PyTorch, and another one that
// has a new last layer begins with the rest of it.
func Example() {
	dir, err := os.MkdirTemp("", "")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "m.safetensors")
	inFile := []weights.Option{
		weights.Names(map[string]string{"w": "fc.weight", "b": "fc.bias", "last": "head.weight"}),
		weights.Transposed("w", "last"),
	}

	model := []weights.Tensor{
		weights.Of("w", []float32{1, 2, 3, 4, 5, 6}, 2, 3),
		weights.Of("b", []float32{7, 8, 9}, 3),
		weights.Of("last", []float32{1, 1, 1}, 3, 1),
	}
	if err := weights.Write(path, model, inFile...); err != nil {
		panic(err)
	}

	w, b, last := make([]float32, 6), make([]float32, 3), make([]float32, 12)
	model = []weights.Tensor{weights.Of("w", w, 2, 3), weights.Of("b", b, 3), weights.Of("last", last, 3, 4)}
	if _, err := weights.Read(path, model, inFile...); err != nil {
		fmt.Println(filepath.Base(err.Error()))
	}
	_, err = weights.Read(path, model, append(inFile, weights.Except("last"))...)
	fmt.Println(w, b, err)
	// Output:
	// m.safetensors: weight "head.weight" is [1 3], but "last" of the model is [3 4]
	// [1 2 3 4 5 6] [7 8 9] <nil>
}

// A program that scales its data itself declares how, so that the reader of the file can do the same.
func ExamplePreprocessed() {
	dir, err := os.MkdirTemp("", "")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "m.safetensors")

	model := []weights.Tensor{weights.Of("w", []float32{1, 2, 3}, 3)}
	err = weights.Write(path, model, weights.Preprocessed(&weights.Preprocessing{
		Columns: []weights.Column{
			{Name: "area", Scaling: weights.Scaling{Shift: 90, Divisor: 35}}, // (area - 90) / 35
			{Name: "heating", Categories: []string{"gas", "oil"}, Optional: true, Fill: "gas"},
		},
		Targets: []weights.Scaling{{Divisor: 1000}}, // the model has learned price / 1000
	}))
	if err != nil {
		panic(err)
	}

	found, err := weights.Read(path, model)
	if err != nil {
		panic(err)
	}
	p, err := weights.PreprocessingOf(found.Metadata)
	if err != nil {
		panic(err)
	}
	fmt.Println(p.Encode([]string{"125", "oil", "55", ""})) // two rows; the second lacks its heating
	prices := []float32{4, 1}
	p.Restore(prices)
	fmt.Println(prices)
	// Output:
	// [1 0 1 -1 1 0] <nil>
	// [4000 1000]
}

// A file stores only the larger half of a matrix, in 16-bit floats. Reading needs no option, whatever the form.
func ExampleIn() {
	dir, err := os.MkdirTemp("", "")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "m.safetensors")

	form, err := weights.ParseForm("f16,keep=0.5")
	if err != nil {
		panic(err)
	}
	w := []float32{1, -8, 2, 7, 3, 6}
	model := []weights.Tensor{weights.Of("w", w, 2, 3)}
	if err := weights.Write(path, model, weights.In(form)); err != nil {
		panic(err)
	}

	_, err = weights.Read(path, model)
	fmt.Println(w, err)
	// Output: [0 -8 0 7 0 6] <nil>
}
