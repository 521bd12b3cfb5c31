// Command wrapped trains models on random images, real digits or random text, with the ops and the loop of an ordinary Gorgonia program.
// Its benchmarks compare the plain loop with the wrapped one, and measure that between hosts:
//
//	go test ./bench/internal/wrapped -bench . -benchtime 3x -timeout 1h -args -mnist DIR
package main

import (
	"flag"
	"fmt"
	"iter"
	"log"
	"math/rand/v2"
	"os"
	"runtime/pprof"
	"time"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

var (
	modelName = flag.String("model", "mlp", "one of "+modelNames+"; lstm needs -batch 1")
	isPlain   = flag.Bool("plain", false, "train without ringrun")
	rows      = flag.Int("rows", 5000, "rows in an epoch")
	batchRows = flag.Int("batch", stepRows, "rows in a step")
	epochs    = flag.Int("epochs", 1, "passes over the data")
	isFloat32 = flag.Bool("float32", false, "compute in float32 instead of float64")
	mnist     = flag.String("mnist", "", "train on the first test images of MNIST in this `DIR`, and print the accuracy on the rest")
	dieIn     = flag.Int("die-in", -1, "the second initial peer kills itself in this `EPOCH`")
	evaluates = flag.Bool("evaluate", false, "only compute the loss of each batch, without gradients")
	profile   = flag.String("cpuprofile", "", "write a profile of the training to this `FILE`")

	readsScores = flag.Bool("read-scores", true, "read a classifier's output in each step, for which even peers with -local wait for each other")
)

const (
	side     = 28
	pixels   = side * side
	classes  = 10
	stepRows = 100
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	build, ok := models[*modelName]
	if !ok {
		log.Fatalf("unknown -model %q: use one of %s", *modelName, modelNames)
	}

	var ring *bridge.Ring
	batch := *batchRows
	if !*isPlain {
		ring = bridge.MustJoin()
		defer ring.Close()
		batch = ring.BatchSize(batch) // it changes only in older commits, which BenchmarkAgainst builds
	}

	m := &model{graph: G.NewGraph(), batch: batch}
	cost, solver := build(m)
	var loss G.Value
	G.Read(cost, &loss)
	if *evaluates {
		evaluate(m, ring)
		return
	}
	_, err := G.Grad(cost, m.weights...)
	check(err)

	option := G.BindDualValues(m.weights...)
	allEpochs, batches := upTo, upTo
	if ring != nil {
		option = ring.VM(m.weights...)
		solver = ring.Solver(solver)
		allEpochs, batches = ring.Epochs, ring.Batches
	}
	vm := G.NewTapeMachine(m.graph, option)
	defer vm.Close()

	inputs, labels := m.dataset(*rows)
	defer startProfile()()

	var clock stopwatch
	hasBegun := false // this process has been there at the first step
	for epoch := range allEpochs(*epochs) {
		for b := range batches(*rows / batch) {
			hasBegun = hasBegun || (epoch == 0 && (ring == nil || ring.Current()))
			clock.beginStep()
			if epoch == *dieIn && b*batch > *rows/3 && hasBegun && ring != nil && ring.Group().Rank() == 1 {
				die()
			}

			feed(m.inputs, inputs, b)
			feed(m.labels, labels, b)
			check(vm.RunAll())
			check(solver.Step(G.NodesToValueGrads(m.weights)))
			vm.Reset()
		}
	}

	fmt.Println("loss of the last batch:", loss)
	if hasBegun {
		rate := clock.rate()
		fmt.Printf("samples/s: %.1f\n", rate)
		if m.multiplications > 0 {
			fmt.Printf("GFLOP/s: %.1f\n", 2*float64(m.multiplications)*rate/1e9)
		}
	}
	if *mnist != "" && m.scores != nil {
		fmt.Printf("accuracy: %.2f\n", m.accuracy(inputs, labels))
	}
}

// evaluate makes forward passes, outside of any loop of the Ring.
func evaluate(m *model, ring *bridge.Ring) {
	var options []G.VMOpt
	if ring != nil {
		options = append(options, ring.VM())
	}
	vm := G.NewTapeMachine(m.graph, options...)
	defer vm.Close()

	inputs, labels := m.dataset(*rows)
	defer startProfile()()

	var clock stopwatch
	for range *epochs {
		for b := range *rows / m.batch {
			clock.beginStep()
			feed(m.inputs, inputs, b)
			feed(m.labels, labels, b)
			check(vm.RunAll())
			vm.Reset()
		}
	}
	fmt.Printf("samples/s: %.1f\n", clock.rate())
}

// A stopwatch times the steps after the first ones, in which a graph is compiled and gets its memory.
type stopwatch struct {
	steps int
	began time.Time
}

// warmUpSteps is the same in bench/versus/wrapped.py.
const warmUpSteps = 2

func (s *stopwatch) beginStep() {
	if s.steps <= warmUpSteps {
		s.began = time.Now()
	}
	s.steps++
}

// rate returns the samples in a second.
func (s *stopwatch) rate() float64 {
	return float64(max(s.steps-warmUpSteps, 1)**batchRows) / time.Since(s.began).Seconds()
}

// startProfile returns the function that ends the profile.
func startProfile() (stop func()) {
	if *profile == "" {
		return func() {}
	}

	file, err := os.Create(*profile)
	check(err)
	check(pprof.StartCPUProfile(file))
	return func() {
		pprof.StopCPUProfile()
		check(file.Close())
	}
}

func die() {
	self, err := os.FindProcess(os.Getpid())
	check(err)
	check(self.Kill())
}

func upTo(n int) iter.Seq[int] {
	return func(yield func(int) bool) {
		for i := range n {
			if !yield(i) {
				return
			}
		}
	}
}

// pictures returns noise in which each class brightens one row of the image, and one-hot labels. With -mnist it returns digits.
func pictures(rows int) (images, labels *tensor.Dense) {
	if *mnist != "" {
		return readDigits(*mnist)
	}

	random := rand.New(rand.NewPCG(1, 2))
	x, y := make([]float64, rows*pixels), make([]float64, rows*classes)
	for i := range x {
		x[i] = random.Float64() / 2
	}

	for row := range rows {
		class := random.IntN(classes)
		y[row*classes+class] = 1
		for column := range side {
			x[row*pixels+2*class*side+column] += 0.1
		}
	}

	return matrixOf(x, pixels), matrixOf(y, classes)
}

// feed gives an input batch b of the data.
func feed(input *G.Node, data *tensor.Dense, b int) {
	size := input.Shape()[0]
	part, err := data.Slice(G.S(b*size, (b+1)*size))
	check(err)
	check(G.Let(input, part))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
