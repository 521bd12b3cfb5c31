// Package model has what the programs plain and wrapped have in common. It does not use ringrun.
package model

import (
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand"
	"os"
	"syscall"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The sizes of the data. The batches for validation follow those for training.
const BatchSize, Batches, ValidationBatches = 8, 6, 4

const features, units = 4, 16

// A Model is a regression with one hidden layer, and its noisy data.
type Model struct {
	Graph  *G.ExprGraph
	Params G.Nodes

	x, y            *G.Node
	loss            G.Value
	inputs, targets []float64
}

// New returns the same model and data each time. With trains, its graph has gradients.
func New(trains bool) *Model {
	random := rand.New(rand.NewSource(1))
	normal := func(count int) (values []float64) {
		for range count {
			values = append(values, random.NormFloat64()/2)
		}
		return values
	}

	const rows = (Batches + ValidationBatches) * BatchSize
	m := &Model{Graph: G.NewGraph(), inputs: normal(rows * features), targets: normal(rows)}
	for row := range m.targets {
		m.targets[row] += m.inputs[row*features] - m.inputs[row*features+1]
	}

	matrix := func(name string, rows, columns int) *G.Node {
		return G.NodeFromAny(m.Graph, tensor.New(tensor.WithShape(rows, columns), tensor.WithBacking(normal(rows*columns))), G.WithName(name))
	}
	m.x, m.y = matrix("x", BatchSize, features), matrix("y", BatchSize, 1)
	m.Params = G.Nodes{matrix("hidden", features, units), matrix("output", units, 1)}
	predictions := G.Must(G.Mul(G.Must(G.Tanh(G.Must(G.Mul(m.x, m.Params[0])))), m.Params[1]))
	loss := G.Must(G.Mean(G.Must(G.Square(G.Must(G.Sub(predictions, m.y))))))
	G.Read(loss, &m.loss)

	if trains {
		_, err := G.Grad(loss, m.Params...)
		Check(err)
	}
	return m
}

// Rows returns the numbers of the rows in a range of batches.
func Rows(first, batches int) (rows []int) {
	for i := range batches * BatchSize {
		rows = append(rows, first*BatchSize+i)
	}
	return rows
}

// Pass runs a machine of the model on one batch of rows, and returns the loss.
func (m *Model) Pass(vm G.VM, rows []int) float64 {
	for i, row := range rows {
		copy(floats(m.x.Value())[i*features:], m.inputs[row*features:][:features])
		floats(m.y.Value())[i] = m.targets[row]
	}

	defer vm.Reset()
	Check(vm.RunAll())
	return m.loss.Data().(float64)
}

// Validate returns the mean loss on the rows that are not trained on.
func (m *Model) Validate() (loss float64) {
	twin := New(false)
	for i, param := range m.Params {
		copy(floats(twin.Params[i].Value()), floats(param.Value()))
	}

	vm := G.NewTapeMachine(twin.Graph)
	defer vm.Close()
	for b := range ValidationBatches {
		loss += twin.Pass(vm, Rows(Batches+b, 1)) / ValidationBatches
	}
	return loss
}

// Clip scales the gradients down to a global norm, and returns the norm that they had.
func (m *Model) Clip(limit float64) (norm float64) {
	var gradients [][]float64
	for _, param := range m.Params {
		gradient, err := param.Grad()
		Check(err)
		gradients = append(gradients, floats(gradient))
		for _, x := range floats(gradient) {
			norm = math.Hypot(norm, x)
		}
	}

	for _, gradient := range gradients {
		for i := range gradient {
			gradient[i] *= min(1, limit/norm)
		}
	}
	return norm
}

// Write saves the weights as text.
func (m *Model) Write(path string) error {
	return os.WriteFile(path, fmt.Appendf(nil, "%.6f\n%.6f\n", floats(m.Params[0].Value()), floats(m.Params[1].Value())), 0o644)
}

var fatalUpdate = flag.Int("die-after", -1, "kill the first process in this directory that has made this many updates")

// MayDie lets a test choose the moment of a kill.
func MayDie(updates int) {
	if updates == *fatalUpdate && os.Mkdir("died", 0o700) == nil {
		Check(syscall.Kill(os.Getpid(), syscall.SIGKILL))
	}
}

// Check ends the program after an error.
func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func floats(v G.Value) []float64 { return v.Data().([]float64) }
