package ring

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestSuspicion feeds the failure detector of one link tick by tick. In pulses a dot is a
// tick at which nobody waits for the peer, a minus one at which somebody waits in
// vain, a plus one since which something has arrived.
func TestSuspicion(t *testing.T) {
	const busy = "----------------------------------------" // longer than any grace
	for _, tt := range []struct {
		name        string
		beats       bool
		pulses      string
		here, there int
		asks, at    int // the first tick at which the peer is asked, found silent; -1: never
	}{
		{"it beats", true, "++++++++++++", 0, 0, -1, -1},
		{"nobody waits", true, ".........................", 0, 0, -1, -1},
		{"some beats are late", true, "+---+---+---+", 0, 0, -1, -1},
		{"it stops", true, "+----", 0, 0, -1, 4},
		{"it stops while nobody waits", true, "+....+----", 0, 0, -1, 9},
		{"the wait begins anew", true, "+---.+----", 0, 0, -1, 9},
		{"it stops, here is much to do", true, "+-------", 3, 0, -1, 7},
		{"it stops, there is much to do", true, "+-------", 1, 3, -1, 7},
		{"it was late before", true, "+---+--------", 0, 0, -1, 12},
		{"it stops, all is full", true, "+" + busy, 1000, 1000, -1, 40},
		{"it is asked", false, "+----+-", 0, 0, 4, -1},
		{"it is asked and does not answer", false, "+--------", 0, 0, 4, 8},
		{"it is asked and comes late", false, "+-------+", 0, 0, 4, -1},
	} {
		s := failureDetector{beats: tt.beats}
		var pulse uint32
		asks, at := -1, -1
		for i, c := range tt.pulses {
			switch c {
			case '+':
				pulse += 2 - (pulse+1)%2 // odd, and not as before
			case '.':
				pulse += pulse % 2
			}
			switch s.onTick(pulse, tt.here, tt.there) {
			case ask:
				if asks < 0 {
					asks = i
				}
			case giveUp:
				if at < 0 {
					at = i
				}
			}
		}
		if asks != tt.asks || at != tt.at {
			t.Errorf("%s: asked at tick %d, silent at %d; want %d and %d", tt.name, asks, at, tt.asks, tt.at)
		}
	}
}

// An idle peer that always answers is asked ever more rarely.
func TestFewQuestions(t *testing.T) {
	var s failureDetector
	pulse, questions := uint32(1), 0
	for range 1000 * ticksPerSilence {
		if s.onTick(pulse, 0, 0) == ask {
			questions++
			pulse += 2
		}
	}
	if questions < 1000/17 || questions > 1000/15 {
		t.Errorf("%d questions in 1000 times Silence, want one in 16", questions)
	}
}

// A weather is what becomes of a machine: how long each beat of a peer takes, in ticks.
type weather struct {
	name   string
	tasks  func(tick int) float64 // for each processor
	unseen bool                   // the load is not known, as on other systems
}

// TestNobodyIsAccused simulates a peer that beats, on machines with more or less to do,
// and then stops. A beat takes up to the delay that was measured for each task, and now
// and then three times that.
func TestNobodyIsAccused(t *testing.T) {
	const tick = 250 // ms
	steady := func(n float64) func(int) float64 { return func(int) float64 { return n } }
	suddenly := func(n float64) func(int) float64 {
		return func(tick int) float64 {
			if tick < 500 {
				return 1
			}
			return n
		}
	}
	for _, w := range []weather{
		{"quiet", steady(1), false},
		{"busy", steady(16), false},
		{"full", steady(50), false},
		{"suddenly busy", suddenly(16), false},
		{"suddenly full", suddenly(50), false},
		{"busier and busier, unseen", func(tick int) float64 { return min(float64(tick)/80, 12) }, true},
	} {
		longest := 0
		seeds.Each(t, 2000, func(t *testing.T, seed uint64) {
			rnd := rand.New(rand.NewPCG(seed, 1))
			stops := 1000 + rnd.IntN(200)
			s := failureDetector{beats: true}
			var felt loadDelay
			pulse, sent, arrives := uint32(1), 0.0, rnd.Float64()*tick
			delay := func(tasks float64) float64 { // ms
				d := rnd.Float64() * 27 * tasks
				if rnd.IntN(50) == 0 {
					d *= 3
				}
				return d
			}
			for now := 1; ; now++ {
				tasks := w.tasks(now)
				for arrives <= float64(now*tick) {
					pulse += 2
					sent += tick
					if sent > float64(stops*tick) {
						arrives = 1e18
						break
					}
					arrives = max(arrives, sent+delay(tasks))
				}
				seen := tasks
				if w.unseen {
					seen = 0
				}
				felt.measureLoad(time.Duration(delay(tasks)*float64(time.Millisecond)), seen)
				grace := int(felt.delay().Milliseconds()) / tick
				if s.onTick(pulse, grace, 0) != giveUp {
					if now > stops+ticksPerSilence+mostGrace+20 {
						t.Fatalf("%s, seed %d: a peer that has stopped is never found", w.name, seed)
					}
					continue
				}
				if now < stops {
					t.Fatalf("%s, seed %d: accused at tick %d, and it lives; owed for %d, grace %d", w.name, seed, now, s.overdue, s.grace)
				}
				longest = max(longest, now-stops)
				break
			}
		})
		t.Logf("%s: a stop is found after at most %d ms", w.name, longest*tick)
		if w.name == "quiet" && longest > ticksPerSilence+1 {
			t.Errorf("on a quiet machine a stop was found after %d ticks, want at most %d", longest, ticksPerSilence+1)
		}
	}
}
