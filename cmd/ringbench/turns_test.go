package main

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/finetune"
)

func TestTurns(t *testing.T) {
	ours, rival := finetune.Way{Name: "replica", Title: "ringrun.Replica"}, finetune.Way{Name: "tuned", Title: "tuned DDP"}
	times := map[string][]float64{ours.Name: {100, 200, 100, 100}, rival.Name: {150, 200}}
	measure := func(way finetune.Way) (speedRow, error) {
		left := times[way.Name]
		if len(left) == 0 {
			return speedRow{}, bench.ErrDeadline
		}
		times[way.Name] = left[1:]
		return speedRow{Speed: finetune.Speed{MedianMS: left[0], MeanMS: left[0]}}, nil
	}

	var stderr strings.Builder
	p := &program{stderr: &stderr, line: newStatusLine(io.Discard)}
	rows, err := takeTurns(p, []finetune.Way{ours, rival}, 4, measure)
	if err != nil || len(rows[0]) != 4 || strings.Count(stderr.String(), "continuing without tuned DDP") != 1 {
		t.Fatalf("with a late rival: %v, %v, and the output %q", rows, err, &stderr)
	}
	if got, want := speedup(ours, rows[0], rival, rows[1]), "1.25 (1.00 to 1.50)"; got != want {
		t.Errorf("the speedup is %q, want %q", got, want)
	}

	if _, err := takeTurns(p, []finetune.Way{ours}, 1, measure); !errors.Is(err, bench.ErrDeadline) {
		t.Errorf("if ringrun is late: %v, want the error", err)
	}
}
