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
)

const epochs, patience, accumulated, warmUp, rate = 40, 4, 2, 20, 0.05

func main() {
	flag.Parse()
	m := model.New(true)
	vm := G.NewTapeMachine(m.Graph, G.BindDualValues(m.Params...))
	adam := G.NewAdamSolver(G.WithBatchSize(accumulated))

	random := rand.New(rand.NewSource(2))
	order := model.Rows(0, model.Batches)
	updates, best, stale := 0, math.Inf(1), 0
	for epoch := range epochs {
		random.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
		total := 0.0
		for b := range model.Batches {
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
			model.Check(m.Write("best.txt"))
		} else if stale++; stale == patience {
			break
		}
	}
	fmt.Printf("end after %d updates: best %.6f\n", updates, best)
}
