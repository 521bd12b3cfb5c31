package data_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/data"
)

// A table with texts, and with values that are missing.
func ExampleOpen() {
	set, err := data.Open("testdata/passengers.csv", data.Options{Label: "survived", Without: []string{"name", "cabin"}, Fill: true})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer set.Close()
	fmt.Println(set.Columns(), set.Classes())
	for batch, err := range set.Batches(context.Background(), 4) {
		fmt.Println(batch.X, err)
	}
	// Output:
	// [sex=female sex=male age] [no yes]
	// [1 0 31 0 1 32 0 1 45 0 1 20] <nil>
}

// A line is y = a·x + b, and its own State.
type line struct{ A, B float32 }

func (l *line) Save(w io.Writer) error { return binary.Write(w, binary.LittleEndian, l) }
func (l *line) Load(r io.Reader) error { return binary.Read(r, binary.LittleEndian, l) }

// A line through the points of a file. By itself the program is a group of one, and ringrun
// starts it on any number of peers.
func ExampleSet_Shards() {
	set, err := data.Open("testdata/points.csv", data.Options{Label: "y", Numbers: true})
	if err != nil {
		fmt.Println(err)
		return
	}
	var model line
	train := func(ctx context.Context, g *elastic.Group) error {
		g.SetState(&model)
		gradient := make([]float32, 2)
		for batch, err := range set.Shards(ctx, g, elastic.Samples{Batch: 20, Shard: 5, Epochs: 200}) {
			if err != nil {
				return err
			}
			for row := range batch.Samples {
				wrong := model.A*batch.X[row] + model.B - batch.Y[row]
				gradient[0] += wrong * batch.X[row]
				gradient[1] += wrong
			}
			err = elastic.Mean(ctx, g, gradient, func(mean []float32) error {
				model.A -= mean[0] / 2
				model.B -= mean[1] / 2
				return nil
			})
			if err != nil {
				return err
			}
		}
		return nil
	}
	cfg, err := elastic.FromEnv()
	if err == nil {
		err = elastic.Run(context.Background(), cfg, train)
	}
	fmt.Printf("y = %.2f x + %.2f, error %v\n", model.A, model.B, err)
	// Output: y = 2.00 x + 1.00, error <nil>
}

// Every tenth sample is held out for testing.
func ExampleSet_Split() {
	set, err := data.Open("testdata/points.csv", data.Options{Label: "y", Numbers: true})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer set.Close()
	train, test := set.Split(10)
	fmt.Println(train.Len(), "samples for training")
	for batch, err := range test.Batches(context.Background(), 3) {
		fmt.Println(len(batch.Samples), "for testing:", batch.X, err)
	}
	// Output:
	// 36 samples for training
	// 3 for testing: [0.225 0.475 0.725] <nil>
	// 1 for testing: [0.975 0 0] <nil>
}

// A program that reads its samples itself lets the peers check that all have the same.
func ExampleDigest() {
	lines := []string{"to be", "or not", "to be"}
	d := data.NewDigest("corpus.txt", "line") // an error would name "line 2 of corpus.txt"
	for _, text := range lines {
		d.Add([]byte(text))
	}

	train := func(ctx context.Context, g *elastic.Group) error {
		g.SetState(new(line))
		d.Compare(g) // before Shards
		for shard, err := range g.Shards(ctx, elastic.Samples{Count: len(lines), Batch: 3, Epochs: 1}) {
			if err != nil {
				return err
			}
			fmt.Println(len(shard.Samples), "samples")
			gradient := make([]float32, 2)
			if err := elastic.Mean(ctx, g, gradient, func([]float32) error { return nil }); err != nil {
				return err
			}
		}
		return nil
	}
	cfg, err := elastic.FromEnv()
	if err == nil {
		err = elastic.Run(context.Background(), cfg, train)
	}
	fmt.Println("error", err)
	// Output:
	// 3 samples
	// error <nil>
}
