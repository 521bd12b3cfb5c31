// Tables is a program that uses only names of 8faea9a, so that it can be built with every release since.
//
//	tables read FILE…     prints one line for each table: its samples, or the error
//	tables train [flags]  trains a linear model on table.csv, and prints the weights
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/data"
	"github.com/ringrun/ringrun/elastic/loop"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

func main() {
	if os.Args[1] == "train" {
		if err := train(os.Args[2:]); err != nil {
			log.Fatal(err)
		}
		return
	}
	for _, name := range os.Args[2:] {
		fmt.Printf("%q\n", read(name))
	}
}

func read(name string) string {
	set, err := data.Open(name, data.Options{})
	if err != nil {
		return "refused"
	}
	defer set.Close()

	text := fmt.Sprint(set.Columns(), set.Classes())
	x, y := make([]float32, set.Width()), make([]float32, set.Outputs())
	for i := range set.Len() {
		if err := set.Read(i, x, y); err != nil {
			return "refused"
		}
		text += fmt.Sprint(x, y)
	}
	return text
}

func train(args []string) error {
	flags := flag.NewFlagSet("train", flag.ExitOnError)
	more := flags.String("options", "{}", "further data.Options, as JSON, since some are newer than 8faea9a")
	load := flags.String("load", "", "")
	save := flags.String("save", "", "")
	flags.Parse(args)

	options := data.Options{Scale: data.Unit}
	if err := json.Unmarshal([]byte(*more), &options); err != nil {
		return err
	}
	all, err := data.Open("table.csv", options)
	if err != nil {
		return err
	}
	set, _ := all.Split(5)
	in, out := set.Width(), set.Outputs()
	w, gradient := make([]float32, in*out), make([]float32, in*out)
	model := []weights.Tensor{weights.Of("w", w, in, out)}
	if *load != "" {
		if _, err := weights.Read(*load, model); err != nil {
			return err
		}
	}

	t, err := loop.Join(context.Background())
	if err != nil {
		return err
	}
	t.Param("w", w, gradient)
	for batch := range loop.Over(t, set.Shards, elastic.Samples{Batch: 8, Epochs: 3, Seed: 3}) {
		for row := range batch.Samples {
			addGradient(gradient, w, batch.X[row*in:][:in], batch.Y[row*out:][:out])
		}
		time.Sleep(30 * time.Millisecond) // for the checkpoint of each step
		if t.Step() {
			for i := range w {
				w[i] -= 0.125 * gradient[i]
			}
		}
	}
	if err := t.Close(); err != nil {
		return err
	}

	fmt.Printf("result: %.6f\n", w)
	if *save != "" {
		return weights.Write(*save, model)
	}
	return nil
}

// addGradient adds the gradient of a sample's squared error.
func addGradient(gradient, w, x, y []float32) {
	for j, want := range y {
		miss := -want
		for i := range x {
			miss += x[i] * w[i*len(y)+j]
		}
		for i := range x {
			gradient[i*len(y)+j] += miss * x[i]
		}
	}
}
