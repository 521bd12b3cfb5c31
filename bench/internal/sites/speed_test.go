package sites

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop"
)

// stepTime returns the median time of a step of three sites, whose dense gradients take no time to compute.
func stepTime(t testing.TB, weights int, between elastic.Between) time.Duration {
	var times []time.Duration
	runSites(t, 3, between, func(site int, trainer *loop.Trainer) {
		computed, gradient := make([]float32, weights), make([]float32, weights)
		for i := range computed {
			computed[i] = float32(rand.NormFloat64())
		}
		trainer.Param("w", make([]float32, weights), gradient)

		began := time.Now()
		for range trainer.Shards(elastic.Samples{Set: fmt.Sprint(site), Count: 100, Batch: 3, Shard: 1, Steps: 11}) {
			copy(gradient, computed)
			if trainer.Step() && site == 0 {
				times = append(times, time.Since(began))
				began = time.Now()
			}
		}
	})

	if len(times) != 11 {
		t.Fatalf("%d steps were made", len(times))
	}
	slices.Sort(times)
	return times[len(times)/2]
}

func BenchmarkSecureSum(b *testing.B) {
	const weights = 1_000_000
	for _, link := range []string{"rate=100mbit", "rate=100mbit,rtt=20ms"} {
		b.Run(link, func(b *testing.B) {
			var open, masked time.Duration
			for b.Loop() {
				open = stepTime(b, weights, elastic.Between{Link: link, Secure: elastic.SecureOff})
				masked = stepTime(b, weights, elastic.Between{Link: link, Secure: 3})
			}

			b.ReportMetric(1e3*open.Seconds(), "open-ms")
			b.ReportMetric(1e3*masked.Seconds(), "masked-ms")
			b.ReportMetric(masked.Seconds()/open.Seconds(), "ratio")
			b.ReportMetric(1e3*4/3*32*weights/100e6, "link-ms") // each of three peers sends 4/3 of the float32 vector
		})
	}
}

func TestStepTime(t *testing.T) {
	if took := stepTime(t, 100, elastic.Between{Secure: 3}); took <= 0 {
		t.Errorf("a step takes %v", took)
	}
}
