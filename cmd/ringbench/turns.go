package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/finetune"
)

// The ways of versus-ddp and versus-failures run in turns, so that a change in the machine's speed affects all alike.

// takeTurns measures each way once in every turn, and returns the results by way. A rival that misses its deadline takes
// no part in later turns.
func takeTurns[R any](p *program, ways []finetune.Way, turns int, measure func(finetune.Way) (R, error)) ([][]R, error) {
	rows := make([][]R, len(ways))
	for turn := range turns {
		for i, way := range ways {
			if len(rows[i]) < turn {
				continue
			}

			p.line.show(fmt.Sprintf("turn %d of %d: %s", turn+1, turns, way.Title))
			row, err := measure(way)
			switch {
			case err == nil:
				rows[i] = append(rows[i], row)
			case errors.Is(err, bench.ErrDeadline) && !strings.Contains(way.Title, "ringrun"):
				p.line.clear()
				fmt.Fprintf(p.stderr, "ringbench: continuing without %s: %v\n", way.Title, err)
			default:
				return nil, fmt.Errorf("%s: %w", way.Title, err)
			}
		}
	}
	return rows, nil
}

// speedup formats how many times as fast a way is as a base, turn by turn: the median, and the range if there is one.
func speedup(way finetune.Way, rows []speedRow, base finetune.Way, baseRows []speedRow) string {
	var ratios []float64
	for turn := range min(len(rows), len(baseRows)) {
		ratios = append(ratios, baseRows[turn].StepMS(base)/rows[turn].StepMS(way))
	}

	switch {
	case len(ratios) == 0:
		return "-"
	case len(ratios) == 1 || way.Name == base.Name:
		return fmt.Sprintf("%.2f", median(ratios))
	}
	return fmt.Sprintf("%.2f (%.2f to %.2f)", median(ratios), slices.Min(ratios), slices.Max(ratios))
}

// medianOf returns the median of a figure over at least one turn.
func medianOf[T any](turns []T, figure func(T) float64) float64 {
	var values []float64
	for _, turn := range turns {
		values = append(values, figure(turn))
	}
	return median(values)
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}
