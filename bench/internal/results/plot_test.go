package main

import (
	"reflect"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/bench/chart"
)

const efficiencies = `# 24 sleeping layers
  efficiency (ms/step) with             1             8
            ringrun.Replica  0.995 (1333)  0.909 (1460)
                  tuned DDP  0.999 (1327)  0.870 (1526)
`

func TestReadCurves(t *testing.T) {
	got, err := readCurves(block("ringbench", efficiencies) + "Text.\n")
	want := []curve{
		{"ringrun.Replica", []chart.Point{{X: 1, Y: 0.995}, {X: 8, Y: 0.909}}},
		{"tuned DDP", []chart.Point{{X: 1, Y: 0.999}, {X: 8, Y: 0.870}}},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v and %v, want %v", got, err, want)
	}
}

func TestStalledSystemIsNotPlotted(t *testing.T) {
	stalled := strings.Replace(efficiencies, "0.999 (1327)", "-", 1)
	if _, err := readCurves(block("ringbench", stalled)); err == nil || !strings.Contains(err.Error(), "tuned DDP") {
		t.Errorf("got %v, want an error that names the system", err)
	}
}
