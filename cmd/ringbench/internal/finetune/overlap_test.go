package finetune

import (
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/slow"
)

func TestOverlap(t *testing.T) {
	const weightPerSecond = 4
	gradients := []readyGradient{{Time: 100, Weights: 8}, {Time: 104, Weights: 2}}

	for name, c := range map[string]struct {
		link  slow.Line
		codec Codec
		want  float64
	}{
		"no link":                   {slow.Line{}, Raw, 0},
		"the last gradient queues":  {slow.Line{Rate: weightPerSecond}, Raw, 16},
		"the link waits for a pass": {slow.Line{Rate: 4 * weightPerSecond}, Raw, 10.5},
		"a codec and a delay":       {slow.Line{Rate: weightPerSecond, RTT: time.Second}, Half, 11.5},
	} {
		r := &Run{job: Job{Codec: c.codec, Workers: 2}, link: c.link}
		if got := r.withOverlap(10, gradients); got != c.want {
			t.Errorf("%s: a step of 10 s takes %v s, want %v", name, got, c.want)
		}
	}
}
