// This program shuffles, accumulates gradients, clips them, warms the rate up, validates, saves the best model and stops early.
// The folder plain has it without ringrun, and the folder wrapped with as few changes as possible.
package main

import (
	"flag"
	"fmt"
	"math"
	"math/rand"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/cmd/ringrun/testdata/everyday/model"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

const epochs, patience, accumulated, warmUp, rate = 40, 4, 2, 20, 0.05

func main() {
	flag.Parse()
	ring := bridge.MustJoin()
	defer ring.Close()
	m := model.New(true)
	vm := G.NewTapeMachine(m.Graph, ring.VM(m.Params...))
	adam := ring.Solver(G.NewAdamSolver(G.WithBatchSize(accumulated)))

	random := rand.New(rand.NewSource(2))
	order := model.Rows(0, model.Batches)
	updates, best, stale := 0, math.Inf(1), 0
	ring.KeepAll(map[string]any{"random": random, "order": order, "updates": &updates, "best": &best, "stale": &stale})
	for epoch := range ring.Epochs(epochs) {
		random.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
		total := 0.0
		ring.Total("total", &total)
		for b := range ring.Batches(model.Batches) {
			total += m.Pass(vm, order[b*model.BatchSize:][:model.BatchSize])
			model.MayDie(updates)
			if (b+1)%accumulated != 0 {
				continue
			}

			norm := m.Clip(1)
			updates++
			G.WithLearnRate(rate * min(1, float64(updates)/warmUp))(adam)
			model.Check(adam.Step(G.NodesToValueGrads(m.Params)))
			fmt.Printf("update %d: norm %.6f\n", updates, norm)
		}

		loss := m.Validate()
		fmt.Printf("epoch %d: training %.6f, validation %.6f\n", epoch, total/model.Batches, loss)
		if loss < best {
			best, stale = loss, 0
			ring.Save(func() error { return m.Write("best.txt") })
		} else if stale++; stale == patience {
			break
		}
	}
	fmt.Printf("end after %d updates: best %.6f\n", updates, best)
}
