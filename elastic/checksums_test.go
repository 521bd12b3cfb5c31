package elastic

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
)

func (p *peer) check() Check {
	half := len(p.sum) / 2
	return Check{
		Reduced: func() []Sum {
			return []Sum{{"bucket 0", allreduce.Of(p.sum[:half]).Hash()}, {"bucket 1", allreduce.Of(p.sum[half:]).Hash()}}
		},
		State: func() []Sum {
			return []Sum{{"counts", allreduce.Of(p.model.counts).Hash()}, {"marks", math.Float64bits(p.model.marks)}}
		},
	}
}

// A bit of one of four peers flips: in what was reduced, or in a parameter. All
// learn which, and that peer gets the state of the others; or the run stops. What
// the others hold does not change.
//
// A flip in a sum is healed by the second exchange of reports after it, and one in a parameter within VerifyEvery
// steps. The part is named only if the bridge or Group.SetCheck hashes the parts.
//
// Promise: divergence is found.
func TestFlippedBit(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		where string
		n     int
		stop  bool
		want  string
	}{
		{"reduced", 4, false, "bucket 1 of p2-0 differs from that of the others after step 8"},
		{"state", 4, false, "marks of p2-0 differs from that of the others after step 8"},
		{"reduced", 3, true, "bucket 1 of p2-0 differs from that of the others after step 8"},
		{"state", 3, true, "marks of p2-0 differs from that of the others after step 8"},
		{"reduced", 2, false, "bucket 1 of p0-0, p1-0 differ after step 8, and there is no majority to decide which is right. The all-reduce gives all peers the same result, so"},
		{"state", 2, false, "marks of p0-0, p1-0 differ after step 8, and there is no majority to decide which is right. All peers had the same gradients but"},
	} {
		t.Run(fmt.Sprintf("%s/peers=%d/stop=%v", tt.where, tt.n, tt.stop), func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				c := newCluster(t, someSamples)
				c.checks = true
				if tt.stop {
					c.diverge = "stop"
				}
				var mu sync.Mutex // guards named
				named := map[string]string{}
				c.heard = func(p *peer, e event.Event) {
					if e.Kind == "diverged" {
						mu.Lock()
						defer mu.Unlock()
						named[p.id] += e.Error
					}
				}
				victim := func(p *peer) bool { return p == c.peers[min(2, tt.n-1)] }
				c.after = func(p *peer, step uint64) error {
					if tt.where == "reduced" && step == 7 && victim(p) {
						p.sum[len(p.sum)-1] = math.Float64frombits(math.Float64bits(p.sum[len(p.sum)-1]) ^ 1)
					}
					return nil
				}
				c.inside = func(p *peer, step uint64) {
					if tt.where == "state" && step == 7 && victim(p) {
						p.model.marks = math.Float64frombits(math.Float64bits(p.model.marks) ^ 1<<20)
					}
				}
				for range tt.n {
					c.start(tt.n)
				}
				c.wait()
				for _, p := range c.peers {
					if strings.Count(named[p.id], tt.want) != 1 {
						t.Errorf("%s heard %q, want %q once", p.id, named[p.id], tt.want)
					}
					if stops := tt.stop || tt.n == 2; stops != errors.Is(p.err, ErrDiverged) {
						t.Errorf("%s: %v", p.id, p.err)
					}
				}
				if !tt.stop && tt.n > 2 {
					c.check()
				}
			})
		})
	}
}

// What no Check looks at is compared as well, as it is saved.
//
// Promise: divergence is found.
func TestFlippedBitWithoutCheck(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		heard := make(chan event.Event, 100)
		c.heard = func(p *peer, e event.Event) {
			if e.Kind == "diverged" {
				heard <- e
			}
		}
		var once sync.Once
		c.inside = func(p *peer, step uint64) {
			if p == c.peers[1] && step == 10 {
				once.Do(func() { p.model.counts[3]++ })
			}
		}
		for range 3 {
			c.start(3)
		}
		c.check()
		if e := <-heard; !strings.Contains(e.Error, "state of p1-0 differs from that of the others after step 12") {
			t.Errorf("heard %q", e.Error)
		}
	})
}

// A program counts steps itself, and its learning rate follows that. Who comes later begins anew, and
// the run goes on by what the first peer does, whoever is in the majority. The cause is named, once.
//
// This assumes that newcomers differ at the first comparison after they have joined.
//
// Promise: divergence is found.
func TestCounterOfItsOwn(t *testing.T) {
	t.Parallel()
	for _, late := range []int{1, 2} {
		t.Run(fmt.Sprintf("late=%d", late), func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				c := newCluster(t, Samples{Count: 500, Batch: 32, Shard: 4, Epochs: 10, Seed: 1})
				var mu sync.Mutex // guards the next two
				counted, heard := map[*peer]float64{}, map[string][]string{}
				c.heard = func(p *peer, e event.Event) {
					if e.Kind == "diverged" {
						mu.Lock()
						defer mu.Unlock()
						heard[p.id] = append(heard[p.id], e.Error)
					}
				}
				c.applied = func(p *peer, _ uint64) {
					mu.Lock()
					defer mu.Unlock()
					counted[p]++
					p.model.marks = 1 / counted[p]
				}
				var once sync.Once
				started := make(chan struct{})
				c.at = func(p *peer, shard Shard) error {
					if p.id == "p0-0" && shard.Step == 20 {
						once.Do(func() { close(started) })
						p.awaitChange(c.ctx, 2) // a view with somebody else
					}
					return nil
				}
				c.start(1)
				<-started
				for range late {
					c.start(1)
				}
				c.wait()
				first := c.peers[0]
				c.check()
				if want := 1 / float64(first.steps); first.model.marks != want {
					t.Errorf("ends with %v, want what the first peer has after %d steps, %v", first.model.marks, first.steps, want)
				}
				all := heard[first.id]
				if len(all) == 0 || len(all) > 2*late || !strings.Contains(all[0], "the program seems to count steps itself") || !strings.Contains(all[0], "Group.Steps") {
					t.Errorf("heard %d times %q", len(all), all)
				}
			})
		})
	}
}

// What is known of peers that differ is told.
//
// Promise: divergence is found.
func TestCause(t *testing.T) {
	s := func(id string, sum, joined uint64, proven bool, told ...string) status {
		return status{ID: id, Steps: 128, Sum: sum, HasState: true, WasShared: true, seniority: seniority{Joined: joined, Verified: proven}, resumeInfo: resumeInfo{Told: told, Processor: "amd64"}}
	}
	arm := s("c", 2, 0, false)
	arm.Processor = "arm64"
	for _, tt := range []struct {
		name  string
		all   []status
		peers string
		want  string // of the message; "": all is well
		goes  bool   // on
	}{
		{"alike", []status{s("a", 1, 0, true), s("b", 1, 64, false)}, "", "", true},
		{"a newcomer", []status{s("a", 2, 100, false), s("b", 1, 0, true)}, "a", "a came after step 100", true},
		{"two newcomers that agree", []status{s("a", 2, 100, false), s("b", 1, 0, true), s("c", 2, 100, false)}, "a c", "a came after step 100", true},
		{"two that were equal to the elder before", []status{s("a", 2, 30, true), s("b", 1, 0, true), s("c", 2, 30, true)}, "b", "with different random numbers", true},
		{"another option", []status{s("a", 1, 0, false, "-lr 0.1", "-n 3"), s("b", 2, 0, false, "-lr 0.05", "-n 3")}, "a b", "b was started with -lr 0.05, a with -lr 0.1", false},
		{"a number that may matter", []status{s("a", 1, 0, false, "-seed 1"), s("b", 2, 0, false, "-seed 2")}, "a b", "b (-seed 2) and a (-seed 1)", false},
		{"a newcomer with another port", []status{s("a", 1, 0, true, "-port 1"), s("b", 2, 9, false, "-port 2")}, "b", "b came after step 9", true},
		{"another processor", []status{s("a", 1, 0, false), s("b", 1, 0, false), arm}, "c", "c has the CPU architecture arm64", true},
	} {
		p, err := decide(tt.all)
		if err != nil {
			t.Fatal(err)
		}
		e := diverged(tt.all, p.Source, nil, "")
		if e == nil {
			e = &DivergedError{Most: true}
		}
		if got := strings.Join(e.Peers, " "); got != tt.peers || !strings.Contains(e.Why, tt.want) || (e.Most || e.Elder) != tt.goes {
			t.Errorf("%s: %+v", tt.name, e)
		}
	}
}

func TestStartedWith(t *testing.T) {
	got := startedWith(strings.Fields("-lr 0.1 --decay=1e-4 -token abc -v data 3 -seed 7 -password=x"))
	if want := "-lr 0.1, -decay 1e-4, -seed 7"; strings.Join(got, ", ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if here, there := difference(got, []string{"-seed 7", "-lr 0.2", "-decay 1e-4"}); here != "-lr 0.1" || there != "-lr 0.2" {
		t.Errorf("%q and %q", here, there)
	}
}
