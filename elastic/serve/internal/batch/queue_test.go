package batch

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// These tests run in virtual time.

const (
	ms     = time.Millisecond
	target = 100 * ms
)

var errNegative = errors.New("negative input")

// A fixture is a queue with a model that copies its input, and fails on negative numbers.
type fixture struct {
	*Queue
	t     *testing.T
	model Model

	// stall is added to the duration of the next pass.
	stall atomic.Int64

	// passes has the rows of each successful pass.
	passes []int
}

func withQueue(t *testing.T, fixed, perRow time.Duration, test func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t}
		f.model = Model{[]int{1}, []int{1}, func(rows int, inputs, outputs [][]float32) error {
			time.Sleep(fixed + time.Duration(rows)*perRow + time.Duration(f.stall.Swap(0)))
			copy(outputs[0], inputs[0])
			clear(inputs[0])
			if slices.Min(outputs[0]) < 0 {
				return errNegative
			}
			return nil
		}}

		f.Queue = New(Config{target, 64, fixed + perRow, func(rows int, _ time.Duration) { f.passes = append(f.passes, rows) }})
		defer f.Close()
		test(t, f)
	})
}

func (f *fixture) ask(ctx context.Context, x ...float32) error {
	y, err := f.Do(ctx, &f.model, len(x), [][]float32{x})
	if err == nil && !slices.Equal(y[0], x) {
		f.t.Errorf("%v gives %v", x, y)
	}
	return err
}

// enqueue starts a request, and returns when it is waiting or being computed.
func (f *fixture) enqueue(ctx context.Context, want error, x ...float32) {
	go func() {
		if err := f.ask(ctx, x...); !errors.Is(err, want) {
			f.t.Errorf("%v: error %v, want %v", x, err, want)
		}
	}()
	synctest.Wait()
}

// offer sends requests at a rate for one second, and counts the answers and the answers that miss the target.
func (f *fixture) offer(rate int) (answered, late int) {
	var answers, misses atomic.Int64
	var clients sync.WaitGroup
	for i := range rate {
		clients.Go(func() {
			began := time.Now()
			if f.ask(f.t.Context(), float32(i)) != nil {
				return
			}
			answers.Add(1)
			if time.Since(began) > target {
				misses.Add(1)
			}
		})
		time.Sleep(time.Second / time.Duration(rate))
	}

	clients.Wait()
	return int(answers.Load()), int(misses.Load())
}

func TestLoneClientNeverWaits(t *testing.T) {
	for _, pass := range []time.Duration{0, ms, 90 * ms, 3 * target} {
		withQueue(t, pass, 0, func(t *testing.T, f *fixture) {
			for range 10 {
				began := time.Now()
				if err := f.ask(t.Context(), 1); err != nil || time.Since(began) != pass {
					t.Fatalf("a pass of %v: answered after %v, error %v", pass, time.Since(began), err)
				}
			}
		})
	}
}

func TestWaitingRequestsSharePasses(t *testing.T) {
	withQueue(t, ms/10, 0, func(t *testing.T, f *fixture) {
		large := make([]float32, 100)
		for i := range large {
			large[i] = float32(i)
		}

		leaving, leave := context.WithCancel(t.Context())
		f.enqueue(t.Context(), nil, 1)
		f.enqueue(t.Context(), nil, 2, 3)
		f.enqueue(leaving, context.Canceled, 4)
		f.enqueue(t.Context(), nil, large...)
		leave()

		f.Close()
		if want := []int{1, 64, 38}; !slices.Equal(f.passes, want) {
			t.Errorf("passes of %v rows, want %v", f.passes, want)
		}
		f.enqueue(t.Context(), ErrClosed, 1)
	})
}

func TestFailureHarmsOnlyItsRequest(t *testing.T) {
	withQueue(t, ms/10, 0, func(t *testing.T, f *fixture) {
		for i := range 3 {
			f.enqueue(t.Context(), nil, 1, 2)
			f.enqueue(t.Context(), errNegative, slices.Repeat([]float32{-1}, 1+100*i)...)
			f.enqueue(t.Context(), nil, 3)
		}
	})
}

func TestTenfoldOverload(t *testing.T) {
	for _, tt := range []struct {
		fixed, perRow time.Duration
		capacity      int // rows in a second, with passes of about a fifth of the target
	}{{5 * ms, ms, 750}, {0, 5 * ms, 200}, {0, 20 * ms, 50}, {25 * ms, 0, 2560}} {
		t.Run(fmt.Sprint(tt), func(t *testing.T) {
			withQueue(t, tt.fixed, tt.perRow, func(t *testing.T, f *fixture) {
				_, lateAtFirst := f.offer(10 * tt.capacity)
				answered, late := f.offer(10 * tt.capacity)
				if answered < tt.capacity*9/10 || lateAtFirst+late > 0 {
					t.Errorf("%d answers; %d and %d were late", answered, lateAtFirst, late)
				}
			})
		})
	}
}

func TestRecoversFromSlowPass(t *testing.T) {
	withQueue(t, 5*ms, ms, func(t *testing.T, f *fixture) {
		f.stall.Store(int64(time.Minute))
		if answered, _ := f.offer(500); answered != 1 {
			t.Errorf("%d answers, want the requests behind the stalled pass to be refused", answered)
		}

		f.offer(500)
		if answered, late := f.offer(500); answered != 500 || late > 0 {
			t.Errorf("%d of 500 answers, %d late", answered, late)
		}
	})
}

func TestModelSlowerThanTargetStillBatches(t *testing.T) {
	withQueue(t, 2*target, 0, func(t *testing.T, f *fixture) {
		f.offer(20)
		f.offer(20)
		if answered, _ := f.offer(20); answered != 20 {
			t.Errorf("%d of 20 answers, in passes of %v", answered, f.passes)
		}
	})
}

// On a busy machine, passes often exceed their budget whatever their size. Smaller batches would only lose throughput.
func TestNoisyPassesKeepTheirBatches(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	p := newPace(target, 32, 5*ms)

	const passes = 1000
	rows := 0
	for range passes {
		rows += p.limit
		typical := 20*ms + time.Duration(p.limit)*ms/4
		p.observe(p.limit, time.Duration(float64(typical)*(0.5+random.Float64())))
	}

	if mean := rows / passes; mean < 16 {
		t.Errorf("a pass has %d rows on average", mean)
	}
}
