package loop

import (
	"errors"
	"math"
	"strings"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/elastic"
)

// A pair is two nets that step in turns: the second learns what the first is wrong by, after its step.
type pair struct {
	first, second *program
}

func (p *pair) learn(t *Trainer, samples elastic.Samples, every uint64, before func(elastic.Shard) error) error {
	other := t.Net()
	p.first.attach(t)
	p.second.attach(other)
	for shard := range t.Shards(samples) {
		if err := before(shard); err != nil {
			return t.Fail(err)
		}
		p.first.pass(t, shard.Samples)
		if t.Step() {
			p.first.update()
		}
		if shard.Step%every > 0 {
			continue
		}
		p.second.pass(other, shard.Samples)
		p.second.dw[0] += p.first.w[1] / 10 * float32(len(shard.Samples))
		if other.Step() {
			p.second.update()
		}
	}
	return t.Close()
}

// Two nets come to the same with one peer and with two; so they do if one of three peers fails
// on the way.
//
// Each sample is used once only if the samples come from Shards.
//
// Promise: every sample once.
func TestNetsInTurns(t *testing.T) {
	simulate(t, func(t *testing.T) {
		errLost := errors.New("lost")
		for _, every := range []uint64{1, 2} {
			var alone *pair
			for _, size := range []int{1, 2, 3} {
				s, all, errs := newCluster(t), make([]*pair, size), make([]error, size)
				var wait sync.WaitGroup
				for i := range all {
					all[i] = &pair{newProgram(i), newProgram(i)}
					wait.Go(func() {
						tr, err := s.join(i, size)
						if err == nil {
							err = all[i].learn(tr, testSamples, every, func(shard elastic.Shard) error {
								if i == 2 && shard.Step == 7 {
									return errLost
								}
								return nil
							})
						}
						errs[i] = err
					})
				}
				wait.Wait()
				if size == 3 {
					if !errors.Is(errs[2], errLost) {
						t.Errorf("the third peer ends with %v", errs[2])
					}
					all, errs = all[:2], errs[:2]
				}
				if err := errors.Join(errs...); err != nil {
					t.Fatal(err)
				}
				if alone == nil {
					alone = all[0]
				}
				for i, p := range all {
					if p.first.state() != all[0].first.state() || p.second.state() != all[0].second.state() {
						t.Errorf("peer %d of %d ends with %s and %s, the first with %s and %s", i, size, p.first.state(), p.second.state(), all[0].first.state(), all[0].second.state())
					}
					far := math.Max(p.first.distance(alone.first), p.second.distance(alone.second))
					if !(far < 1e-4) || p.first.steps != 30 || p.second.steps != 30/int(every) {
						t.Errorf("peer %d of %d is %v away from one alone, after %d and %d steps", i, size, far, p.first.steps, p.second.steps)
					}
				}
			}
		}
	})
}

// A loop that steps no net, or tells what it has too late, ends with the reason.
func TestMistakesWithNets(t *testing.T) {
	for want, pass := range map[string]func(t, other *Trainer){
		"a pass ended without Step":           func(*Trainer, *Trainer) {},
		"Net was called after the first pass": func(t, _ *Trainer) { t.Net() },
		"Step was called without a pass":      func(t, _ *Trainer) { t.Step(); t.Step() },
	} {
		tr, err := newCluster(t).join(0, 1)
		if err != nil {
			t.Fatal(err)
		}
		other := tr.Net()
		newProgram(0).attach(tr)
		newProgram(0).attach(other)
		for range tr.Shards(testSamples) {
			pass(tr, other)
		}
		if err := tr.Close(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want it to say %q", err, want)
		}
	}
}
