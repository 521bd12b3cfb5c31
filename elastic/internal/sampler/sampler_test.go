package sampler

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/internal/shares"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

func TestAssign(t *testing.T) {
	for _, tt := range []struct {
		positions, shard, peers int
		want                    []int // lengths
	}{
		{256, 32, 1, []int{256}},
		{256, 32, 4, []int{64, 64, 64, 64}},
		{256, 32, 7, []int{64, 32, 32, 32, 32, 32, 32}},
		{50, 32, 2, []int{32, 18}},
		{10, 32, 3, []int{10, 0, 0}},
		{0, 32, 2, []int{0, 0}},
	} {
		positions := make([]int, tt.positions)
		for i := range positions {
			positions[i] = i
		}
		hands := assign(positions, tt.shard, shares.Even(tt.peers))
		var got []int
		for _, h := range hands {
			got = append(got, len(h))
		}
		if !slices.Equal(got, tt.want) || !slices.Equal(slices.Concat(hands...), positions) {
			t.Errorf("assign(%d positions, %d, %d) deals %v, want %v", tt.positions, tt.shard, tt.peers, got, tt.want)
		}
	}
}

// Whatever subset of its batch each step consumes, every position of every epoch
// is consumed exactly once, and no batch is larger than it should be.
func TestLedgerConsumesEveryPositionOnce(t *testing.T) {
	seeds.Each(t, 200, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		s := Samples{Count: 1 + rng.IntN(300), Batch: 1 + rng.IntN(64), Shard: 1, Epochs: 3}
		l := &State{Samples: s}
		counts := make([]int, s.Count)
		epoch := 0
		for steps := uint64(0); !l.done(steps, 1); steps++ {
			if steps > 100_000 {
				t.Fatalf("seed %d: no end after %d steps", seed, steps)
			}
			batch := l.batch()
			if len(batch) == 0 || len(batch) > s.Batch {
				t.Fatalf("seed %d: batch of %d positions, want 1…%d", seed, len(batch), s.Batch)
			}
			var consumed []int
			for _, p := range batch {
				if rng.IntN(4) > 0 {
					consumed = append(consumed, p)
					counts[p]++
				}
			}
			l.commit(consumed)
			if err := l.Validate(); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			if l.Epoch != epoch {
				for p, n := range counts {
					if n != 1 {
						t.Fatalf("seed %d, epoch %d: position %d consumed %d times", seed, epoch, p, n)
					}
				}
				epoch = l.Epoch
				clear(counts)
			}
		}
		if l.Epoch != s.Epochs {
			t.Fatalf("seed %d: %d epochs, want %d", seed, l.Epoch, s.Epochs)
		}
	})
}

func TestLedgerGivesBackFirst(t *testing.T) {
	l := &State{Samples: Samples{Count: 10, Batch: 4, Shard: 2}}
	l.commit([]int{0, 1, 3}) // 2 was in the hand of a peer that died
	if got, want := l.batch(), []int{2, 4, 5, 6}; !slices.Equal(got, want) {
		t.Errorf("next batch %v, want %v", got, want)
	}
}

// However many local steps are in a round, a run learns from the same samples in each
// walk through the data, and ends after the same number of steps of each peer.
func TestRoundsHaveAllSamples(t *testing.T) {
	seeds.Each(t, 300, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		s := Samples{Count: 1 + rng.IntN(300), Batch: 1 + rng.IntN(40), Scale: rng.IntN(2) == 0, Steps: uint64(1 + rng.IntN(50))}
		peers, calls := 1+rng.IntN(4), 1+rng.IntN(3)
		run := func(local int) (took [][]int, own uint64) {
			s.Local = local
			l := &State{Samples: s}
			took = [][]int{nil}
			for steps := uint64(0); !l.done(steps, calls); steps++ {
				l.peers, l.steps = peers, steps
				batch := l.batch()
				if n := l.Local(); len(batch) == 0 || n < 1 || n > max(local, 1) || len(batch) > n*l.BatchSize() || len(batch) <= (n-1)*l.BatchSize() {
					t.Fatalf("%+v: %d samples in %d local steps of %d", s, len(batch), n, l.BatchSize())
				}
				took[l.Epoch] = append(took[l.Epoch], batch...)
				if l.commit(batch); l.Epoch == len(took) {
					took = append(took, nil)
				}
				own = steps + 1 + l.Own
			}
			return took, own
		}
		want, steps := run(0)
		local := 2 + rng.IntN(20)
		if got, own := run(local); !slices.EqualFunc(got, want, slices.Equal) || own != steps {
			t.Errorf("%+v, %d peers: %d local steps over %d walks, want %d over %d, with the same samples", s, peers, own, len(got), steps, len(want))
		}
	})
}

// Rounds are cut short, and peers die with what they had in hand: a run of so many steps learns from
// as many samples as one in which nothing happens, and uses each once in a walk.
//
// Promise: every sample once.
func TestLostPartsOfRoundsComeAgain(t *testing.T) {
	seeds.Each(t, 500, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		s := Samples{Count: 1 + rng.IntN(3000), Batch: 1 + rng.IntN(40), Shard: 1, Steps: uint64(1 + rng.IntN(300)), Local: 2 + rng.IntN(30)}
		run := func(lose bool) (samples int, steps uint64) {
			l := &State{Samples: s}
			used := map[int]bool{}
			for ; !l.done(steps, 1); steps++ {
				l.peers, l.steps = 1, steps
				batch, walk := l.batch(), l.Epoch
				consumed := batch
				switch what := rng.IntN(4); {
				case lose && what == 0: // in the middle
					lo := rng.IntN(len(batch))
					consumed = slices.Delete(slices.Clone(batch), lo, lo+rng.IntN(len(batch)-lo))
				case lose && what == 1: // at the end
					consumed = batch[:1+rng.IntN(len(batch))]
				}
				for _, p := range consumed {
					if used[p] {
						t.Fatalf("%+v: position %d of walk %d is used twice", s, p, walk)
					}
					used[p] = true
				}
				samples += len(consumed)
				last := l.last(len(consumed), len(consumed) == l.left(), 1)
				l.commit(consumed)
				if err := l.Validate(); err != nil {
					t.Fatal(err)
				}
				if over := l.done(steps+1, 1); over != last {
					t.Fatalf("%+v: the end comes: %t, and was expected: %t", s, over, last)
				}
				if l.Epoch > walk {
					if len(used) != s.Count {
						t.Fatalf("%+v: a walk of %d samples", s, len(used))
					}
					clear(used)
				}
			}
			return samples, steps + l.Own
		}
		want, steps := run(false)
		if got, own := run(true); got != want || own != steps {
			t.Errorf("%+v: %d samples in %d steps, and %d in %d where something was lost", s, want, steps, got, own)
		}
	})
}

// A peer that cuts its part of a round short ends with a whole local step, and all that it has
// not computed is dealt again as if it had never been.
func TestCutShort(t *testing.T) {
	l := &Sampler{State: &State{Samples: Samples{Count: 1 << 20, Batch: 32, Shard: 4, Local: 20000}}, rows: 32}
	l.Take(1, 2)
	all := len(l.Next.Mine)
	for range 3 {
		l.Pass()
	}
	l.Next.CutShort()
	if l.Pass(); l.Accumulating() || l.Own() != 4 || len(l.Next.Mine) != 4*16 || all != 20000*16 {
		t.Errorf("%d of %d samples in hand, %v in the last local step, more to come: %t", len(l.Next.Mine), all, l.Own(), l.Accumulating())
	}
	l.Commit()
	if l.Steps+l.State.Own == 0 || len(l.State.Back) > blockSamples {
		t.Errorf("after %d steps of its own %d positions are to come again", l.Steps+l.State.Own, len(l.State.Back))
	}
}

// The last round has the steps that are left.
func TestLastRound(t *testing.T) {
	l := &State{Samples: Samples{Count: 100_000, Batch: 10, Steps: 1000, Local: 300}}
	var got []int
	for ; !l.done(l.steps, 1); l.steps++ {
		got = append(got, l.Local())
		l.commit(l.batch())
	}
	if want := []int{300, 300, 300, 100}; !slices.Equal(got, want) {
		t.Errorf("rounds of %v local steps, want %v", got, want)
	}
}

// A hand is cut into a part for each local step, as even as whole shards allow, and no
// pass reaches over the end of one.
func TestPartsOfARound(t *testing.T) {
	for _, tt := range []struct {
		hand, local, rows int
		want              string // passes; | ends a local step
	}{
		{24, 3, 0, "4 4|4 4|4 4|"},
		{24, 3, 8, "8|8|8|"},
		{28, 3, 100, "12|8|8|"},
		{26, 3, 8, "8 4|8|6|"},
		{7, 5, 8, "4|3|"},
		{0, 3, 8, "0"},
		{12, 1, 8, "8 4|"},
	} {
		l := Sampler{State: &State{Samples: Samples{Count: 1000, Batch: 8, Shard: 4, Local: 9}}, rows: tt.rows}
		l.Next = Step{Taken: true, Assigned: true, Mine: make([]int, tt.hand)}
		l.Next.passes, _ = l.passes(tt.hand, tt.local)
		var got strings.Builder
		for more := true; more; more = l.Accumulating() {
			if s := got.String(); s != "" && !strings.HasSuffix(s, "|") {
				got.WriteByte(' ')
			}
			fmt.Fprint(&got, len(l.Pass().Samples))
			if l.Own() > 0 {
				got.WriteByte('|')
			}
		}
		if got.String() != tt.want {
			t.Errorf("a hand of %d in %d local steps, passes of %d: %s, want %s", tt.hand, tt.local, tt.rows, &got, tt.want)
		}
	}
}

// A peer that comes in the middle of a round, when another has died, does not let the
// others wait for as long as a round takes: the dead one's samples are in the next one.
// If nobody has computed anything, it takes its part.
func TestNewcomerInMidRound(t *testing.T) {
	holds := func(hand ...int) Peer { return Peer{HasGradient: true, Positions: hand} }
	free := Peer{}
	for _, tt := range []struct {
		local int
		all   []Peer
		want  []int // samples of each
	}{
		{2, []Peer{holds(0, 1), holds(4, 5), free}, []int{2, 2, 0}},
		{0, []Peer{holds(0, 1), holds(4, 5), free}, []int{2, 2, 2}},
		{2, []Peer{holds(0, 1), free, free}, []int{2, 0, 0}},
		{2, []Peer{holds(), holds(), free}, []int{0, 0, 6}},
	} {
		l := Sampler{State: &State{Samples: Samples{Count: 100, Batch: 6 / max(tt.local, 1), Shard: 2, Local: tt.local}}}
		l.Reassign(tt.all, 0, false)
		var got []int
		for _, h := range l.Next.Parts {
			got = append(got, len(h))
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%d local steps, %+v: hands of %v, want %v", tt.local, tt.all, got, tt.want)
		}
	}
}

// All peers make as many passes as the one with the most shards.
func TestPassesOfAStep(t *testing.T) {
	for _, tt := range []struct {
		hands []int
		shard int
		want  int
	}{{[]int{3, 3}, 3, 1}, {[]int{4, 3}, 3, 2}, {[]int{0, 0, 7}, 3, 3}, {[]int{0}, 5, 1}} {
		var parts [][]int
		for _, n := range tt.hands {
			parts = append(parts, make([]int, n))
		}
		if got := maxPasses(parts, tt.shard); got != tt.want {
			t.Errorf("hands of %v in shards of %d: %d passes, want %d", tt.hands, tt.shard, got, tt.want)
		}
	}
}

func TestDeal(t *testing.T) {
	batch := []int{0, 1, 2, 3, 4, 5}
	holds := func(hand ...int) Peer { return Peer{HasGradient: true, Positions: hand} }
	free := Peer{}
	for _, tt := range []struct {
		name  string
		all   []Peer
		hands [][]int
		anew  bool
	}{
		{"a normal step", []Peer{free, free}, [][]int{{0, 1, 2, 3}, {4, 5}}, false},
		{"one of three died; its part waits for the next step", []Peer{holds(0, 1), holds(4, 5)}, [][]int{{0, 1}, {4, 5}}, false},
		{"one died, one came: it takes the dead peer's part", []Peer{holds(0, 1), holds(4, 5), free}, [][]int{{0, 1}, {4, 5}, {2, 3}}, false},
		{"one is in the step, the others have not begun", []Peer{holds(0, 1), free, free}, [][]int{{0, 1}, {2, 3}, {4, 5}}, false},
		{"all that had samples died", []Peer{holds(), holds()}, nil, true},
	} {
		hands, anew := reassign(tt.all, batch, 2, shares.Even(len(tt.all)))
		if anew != tt.anew || !slices.EqualFunc(hands, tt.hands, slices.Equal) {
			t.Errorf("%s: %v, anew %v; want %v, %v", tt.name, hands, anew, tt.hands, tt.anew)
		}
	}
}

func TestReadSchedule(t *testing.T) {
	for text, want := range map[string]schedule{
		"":                     nil,
		" Auto\n":              nil,
		"even":                 {{}},
		"2, 2,1":               {{weights: []int{2, 2, 1}}},
		"0:even 500:2,2,1":     {{}, {500, []int{2, 2, 1}}},
		"3:1,0 10:even 11:0,7": {{3, []int{1, 0}}, {10, nil}, {11, []int{0, 7}}},
	} {
		if got, err := readSchedule(text); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q is read as %v (%v), want %v", text, got, err, want)
		}
	}
	if s, err := readSchedule("7:1,2"); err != nil || s.at(6) != nil || s.at(7) == nil {
		t.Errorf("weights from step 7 on: %v before it, %v in it (%v)", s.at(6), s.at(7), err)
	}
	for _, text := range []string{"fast", "2,,1", "2,-1", "0,0", "5:1,1 5:2,1", "x:1,1", "1,1 2:3,4", "1,10000000"} {
		if got, err := readSchedule(text); err == nil {
			t.Errorf("%q is read as %v", text, got)
		}
	}
}

// One that is left out of every step, as it has become slow, gets less: its share follows from what the
// peers say when they meet again.
func TestSlowPeerIsLeftOut(t *testing.T) {
	l := new(Sampler)
	if err := l.Begin(Samples{Count: 1000, Batch: 100, Shard: 1}); err != nil {
		t.Fatal(err)
	}
	for l.Parts.Uneven() == nil {
		if l.Steps == 10 {
			t.Fatal("a peer that takes three times as long gets as much as the others")
		}
		l.Reassign([]Peer{{ShardTime: 1000}, {ShardTime: 1000}, {ShardTime: 3000}}, 0, true)
		l.Take(0, 3)
		l.Without(2, 0)
		l.Commit()
	}
}

// A peer that gets nothing makes a pass without samples: its graph has rows all the same.
func TestNobodyHasNoRows(t *testing.T) {
	for _, rows := range []int{0, 20} {
		l := new(Sampler)
		if err := l.Begin(Samples{Count: 100, Batch: 10, Shard: 5, Rows: rows}); err != nil {
			t.Fatal(err)
		}
		l.Parts.Set([]int{1, 0})
		l.Take(1, 2)
		if s := l.Pass(); len(s.Samples) > 0 || s.Rows < 1 {
			t.Errorf("passes of %d rows at most: %+v", rows, s)
		}
	}
}

// Shards may be called again with other Rows when the next step is dealt already.
func TestOtherRowsForADealtStep(t *testing.T) {
	s := new(Sampler)
	for _, rows := range []int{8, 4} {
		if err := s.Begin(Samples{Count: 100, Batch: 16, Shard: 4, Rows: rows}); err != nil {
			t.Fatal(err)
		}
		if rows == 8 {
			s.Reassign([]Peer{{}, {}}, 0, false)
		}
	}
	s.Take(0, 2)
	if p := s.Pass(); len(p.Samples) != 4 || p.Rows != 4 || p.Last {
		t.Errorf("a pass of %d samples, and %d rows; the last one: %t", len(p.Samples), p.Rows, p.Last)
	}
}
