package data

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/elastic"
)

// A shelf is a function's data set that notes what is read.
type shelf struct {
	mu   sync.Mutex
	read []int
	fail func(sample, times int) error // may be nil
}

func (s *shelf) sample(i int) (x, y []float32, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.read = append(s.read, i)
	if s.fail != nil {
		times := 0
		for _, j := range s.read {
			if j == i {
				times++
			}
		}
		err = s.fail(i, times)
	}
	return []float32{float32(i), 1}, []float32{float32(-i)}, err
}

func (s *shelf) reads() []int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.read)
}

func (s *shelf) set(t *testing.T, n int, o Options) *Set {
	t.Helper()
	set, err := Func(n, s.sample, o)
	if err != nil {
		t.Fatal(err)
	}
	s.read = nil
	return set
}

// TestReadsBeforeItIsAsked: while the loop works on its first batch, the next ones are read; and
// what was read is not read again.
func TestReadsBeforeItIsAsked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &shelf{}
		set := s.set(t, 3000, Options{})
		next := 0
		for b, err := range set.Batches(t.Context(), 100) {
			if err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if got, want := len(s.reads()), min(3000, next+100+aheadSamples/2); got < want {
				t.Fatalf("%d samples were read while the loop has those up to %d, want %d or more", got, next+100, want)
			}
			for row, i := range b.Samples {
				if i != next || b.X[2*row] != float32(i) || b.Y[row] != float32(-i) {
					t.Fatalf("row %d of the batch after sample %d is %v, %v", row, next, b.X[2*row:][:2], b.Y[row])
				}
				next++
			}
		}
		if next != 3000 || !slices.Equal(s.reads(), count(0, 3000)) {
			t.Errorf("%d samples came, and %d were read", next, len(s.reads()))
		}
	})
}

// TestLeavesEarly: a loop that breaks leaves no goroutine behind, or the bubble would not end.
func TestLeavesEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range (&shelf{}).set(t, 5000, Options{Readers: 3}).Batches(t.Context(), 7) {
			break
		}
	})
}

// TestUnplanned: what comes is what is asked for, whatever was expected; a sample that comes twice
// within the plan is there twice.
func TestUnplanned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &shelf{}
		set := s.set(t, 100, Options{Readers: 2})
		a := newPrefetcher(set.Read, 2, 1, 2)
		defer a.close()
		for _, step := range []struct{ plan, take []int }{
			{[]int{1, 2, 3, 4, 5, 1}, []int{1, 2}},
			{nil, []int{3, 4, 5, 1}},
			{[]int{50, 51}, []int{50}},
			{[]int{7, 51, 8}, []int{7, 51, 8}}, // another plan keeps what it has
		} {
			if step.plan != nil {
				a.plan(step.plan)
				synctest.Wait()
			}
			x, y := make([]float32, 2*len(step.take)), make([]float32, len(step.take))
			if err := a.take(t.Context(), step.take, x, y, func() { t.Errorf("waits for %v", step.take) }); err != nil {
				t.Fatal(err)
			}
			for i, sample := range step.take {
				if x[2*i] != float32(sample) {
					t.Errorf("asked for %v, got %v", step.take, x)
				}
			}
		}
		got := s.reads()
		slices.Sort(got)
		if want := []int{1, 2, 3, 4, 5, 7, 8, 50, 51}; !slices.Equal(got, want) {
			t.Errorf("read %v, want %v", got, want)
		}
		if len(a.rows) != 0 {
			t.Errorf("%d rows are left", len(a.rows))
		}
	})
}

// TestReadsAgain: a disk that fails once costs nothing; one that fails always ends the loop when
// the sample is due, not before.
func TestReadsAgain(t *testing.T) {
	gone := errors.New("the disk is away")
	s := &shelf{fail: func(sample, times int) error {
		if sample == 20 && times == 1 || sample == 57 {
			return gone
		}
		return nil
	}}
	set, seen := s.set(t, 100, Options{}), 0
	for b, err := range set.Batches(t.Context(), 10) {
		if err != nil {
			if seen != 50 || !errors.Is(err, gone) {
				t.Errorf("after %d samples: %v", seen, err)
			}
			return
		}
		seen += len(b.Samples)
	}
	t.Error("no error")
}

// TestCancelled: a loop that waits for a slow disk ends when it is told to.
func TestCancelled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		slow := func(i int) ([]float32, []float32, error) {
			if i > 0 {
				time.Sleep(time.Minute)
			}
			return []float32{1}, nil, nil
		}
		set, err := Func(10, slow, Options{})
		if err != nil {
			t.Fatal(err)
		}
		for _, err := range set.Batches(ctx, 5) {
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("got %v", err)
			}
		}
	})
}

// TestReportsWaiting: a disk that takes three times as long as the passes lets them wait for two
// thirds of the time, and that is told.
func TestReportsWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		set, err := Func(400, func(i int) ([]float32, []float32, error) {
			if i > 0 {
				time.Sleep(3 * time.Millisecond)
			}
			return []float32{1}, nil, nil
		}, Options{})
		if err != nil {
			t.Fatal(err)
		}
		begun, told, spans := 0, 0.0, 0
		f := set.batchReader(t.Context(), func(n int) []int { return count(begun, min(begun+n, 400)) })
		defer f.end()
		f.observe = func(percent float64) { told = percent }
		f.waited = func(time.Time) { spans++ }
		for begun < 400 {
			shard := elastic.Shard{Samples: count(begun, begun+10), Rows: 10}
			begun += 10
			if err := f.fill(t.Context(), shard); err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Millisecond)
		}
		if math.Abs(told-200.0/3) > 2 || spans != 40 {
			t.Errorf("told of %.1f %% and %d times, want 66.7 %% and 40", told, spans)
		}
	})
}

// TestHidesSlowDisk: by the bubble's clock, a disk that takes as long as the passes costs the time of
// the first one, and no more.
func TestHidesSlowDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rows, passes = 10, 200
		set, err := Func(rows*passes, func(i int) ([]float32, []float32, error) {
			time.Sleep(time.Millisecond)
			return []float32{1}, nil, nil
		}, Options{})
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		for _, err := range set.Batches(t.Context(), rows) {
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(rows * time.Millisecond)
		}
		if took, want := time.Since(began), (passes+1)*rows*time.Millisecond; took != want {
			t.Errorf("%d passes took %v, want %v", passes, took, want)
		}
	})
}
