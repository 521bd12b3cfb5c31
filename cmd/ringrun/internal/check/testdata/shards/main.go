// Shards fits a linear model with momentum and a schedule, in a loop over Shards. The argument names a case of
// cases.txt. The case "momentum" is right, and each other one adds a fault to it.
package main

import (
	"context"
	"log"
	"math/rand"
	"os"
	"slices"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

const rows, features = 200, 8

var cases = []string{"momentum", "unkept-counter", "unkept-momentum", "mean-gradient", "cursor"}

type sample struct {
	x [features]float64
	y float64
}

func main() {
	if len(os.Args) != 2 || !slices.Contains(cases, os.Args[1]) {
		log.Fatalf("usage: shards CASE, with one of %q", cases)
	}
	if err := train(context.Background(), os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func train(ctx context.Context, name string) error {
	data := newSamples()
	weight := make([]float64, features)
	gradient := make([]float64, features)
	velocity := make([]float64, features)
	var updates, cursor int

	t, err := loop.Join(ctx)
	if err != nil {
		return err
	}
	t.Param64("weight", weight, gradient)
	if name != "unkept-momentum" {
		t.Keep("velocity", velocity)
	}
	if name != "unkept-counter" {
		t.Keep("updates", &updates)
	}

	samples := elastic.Samples{Count: rows, Batch: 20, Epochs: 5}
	if name == "mean-gradient" { // a longer run would be refused
		samples.Epochs = 2
	}
	for shard := range t.Shards(samples) {
		scale := 1.0
		if name == "mean-gradient" {
			scale /= float64(len(shard.Samples))
		}
		for _, row := range shard.Samples {
			if name == "cursor" {
				row = cursor % rows
				cursor++
			}
			data[row].addGradient(gradient, weight, scale)
		}

		if t.Step() {
			rate := 0.02 / (1 + float64(updates)/20)
			for i := range weight {
				velocity[i] = 0.8*velocity[i] + gradient[i]
				weight[i] -= rate * velocity[i]
			}
			updates++
		}
	}

	err = t.Group().Save(ctx, func() error {
		return weights.Write("model.safetensors", []weights.Tensor{weights.Of("weight", weight, features)})
	})
	if err != nil {
		return t.Fail(err)
	}
	return t.Close()
}

func newSamples() []sample {
	random := rand.New(rand.NewSource(1))
	data := make([]sample, rows)
	for row := range data {
		s := &data[row]
		for i := range s.x {
			s.x[i] = random.NormFloat64()
		}
		s.y = s.x[0] - s.x[1] + s.x[2]*s.x[3]
	}
	return data
}

func (s sample) addGradient(gradient, weight []float64, scale float64) {
	miss := -s.y
	for i, x := range s.x {
		miss += weight[i] * x
	}
	for i, x := range s.x {
		gradient[i] += scale * miss * x
	}
}
