package finetune

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/slow"
)

// newRun returns a run of two workers, in which a global batch has 4 samples.
func newRun(updates, killEvery int) *Run {
	work := Work{Rows: 2, Accumulate: 1, WarmUp: 2}
	return &Run{job: Job{Work: work, Workers: 2, Updates: updates, KillEvery: killEvery}, start: time.Unix(0, 0)}
}

// update adds the records of an update that takes a second. The second worker is a little late.
func (r *Run) update(at float64, step, trained, distinct int) {
	for worker := range 2 {
		r.records = append(r.records, record{Event: "update", Worker: worker, Time: at + float64(worker)/4,
			Began: at - 1, Step: step, Trained: trained, Distinct: distinct})
	}
}

func (r *Run) kill(at float64) { r.records = append(r.records, record{Event: "kill", Time: at}) }

// A rollback by one update records the same step twice in a row, as the two workers of one update do.
func TestProgressWithRollback(t *testing.T) {
	r := newRun(3, 2)
	r.update(10, 1, 4, 4)
	r.update(12, 2, 8, 8)
	r.kill(13)
	r.update(30, 2, 8, 8)
	r.update(32, 3, 12, 12)

	want := Progress{Total: 32, First: 10, Usual: 2, LongestPause: 18, Undone: 4,
		Kills: []float64{13}, Updates: []Update{{10, 4}, {12, 8}, {30, 8}, {32, 12}}}
	if got, err := r.Progress(); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v\nwant %+v", got, err, want)
	}
}

func TestProgressWithLostSamples(t *testing.T) {
	r := newRun(3, 2)
	r.update(10, 1, 4, 4)
	r.update(12, 2, 8, 8)
	r.kill(13)
	r.update(15, 3, 10, 10)
	r.update(17, 4, 14, 11)

	if got, err := r.Progress(); err != nil || got.Lost != 1 || got.Repeated != 3 || got.Undone != 0 {
		t.Errorf("got %+v, %v; want 1 lost, 3 repeated, 0 undone", got, err)
	}
}

func TestProgressEndsWithTheJob(t *testing.T) {
	r := newRun(2, 20)
	r.update(10, 1, 4, 4)
	r.update(12, 2, 8, 8)
	r.update(20, 1, 2, 2)

	if got, err := r.Progress(); err != nil || got.Total != 12 || got.Undone != 0 {
		t.Errorf("got %+v, %v; want 12 s and nothing undone", got, err)
	}
}

func TestProgressOfWrongRuns(t *testing.T) {
	for want, spoil := range map[string]func(*Run){
		"without training":     func(r *Run) { r.records = nil },
		"after 3 of 4 updates": func(r *Run) { r.job.Updates = 4 },
		"0 of 1 kills":         func(r *Run) { r.job.KillEvery = 2 },
		"different samples":    func(r *Run) { r.records[3].Trained++ },
	} {
		r := newRun(3, 20)
		for step := 1; step <= 3; step++ {
			r.update(float64(2*step), step, 4*step, 4*step)
		}
		spoil(r)
		if _, err := r.Progress(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func healthyRun() *Run {
	r := newRun(5, 0)
	r.records = []record{{Event: "end", Worker: 0, Distance: 1}, {Event: "end", Worker: 1, Distance: 1}}
	for i, at := range []float64{10, 50, 51, 53, 59} {
		r.update(at, i+1, 0, 0)
	}
	return r
}

func TestSpeedLeavesOutWarmUp(t *testing.T) {
	want := Speed{MedianMS: 2000, MeanMS: 3000, LongestMS: 6000, Distance: 1}
	if got, err := healthyRun().Speed(); err != nil || got != want {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

// The workers of two hosts can have the same process ID.
func TestSpeedOverLink(t *testing.T) {
	r := healthyRun()
	r.job.Link = slow.Line{Rate: 1000, RTT: time.Second}
	r.job.Codec = Half
	for i := range r.records {
		each := &r.records[i]
		each.Host, each.Worker = each.Worker, 7
		each.Sent = int64(3*each.Step) << 20
		each.Weights = 1000
	}

	if got, err := r.Speed(); err != nil || got.SentMB != 3 || got.LinkMS != 2500 {
		t.Errorf("got %+v, %v; want 3 MB sent, and 2500 ms for the link", got, err)
	}
}

func TestLocalStepsAreTimedInWholeRounds(t *testing.T) {
	job := Job{Work: Work{WarmUp: 2, Timed: 5}, Updates: 7}.inRoundsOf(4)
	if job.WarmUp != 4 || job.Updates != 12 {
		t.Errorf("%d of %d updates are the warm-up, want 4 of 12", job.WarmUp, job.Updates)
	}
}

func TestSpeedOfWrongRuns(t *testing.T) {
	for want, spoil := range map[string]func(*Run){
		"1 of 2 workers":        func(r *Run) { r.records = r.records[1:] },
		"not trained one model": func(r *Run) { r.records[1].Distance = 1.001 },
		"has made 6 updates":    func(r *Run) { r.update(61, 6, 0, 0) },
	} {
		r := healthyRun()
		spoil(r)
		if _, err := r.Speed(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestReadTakesEachCompleteLineOnce(t *testing.T) {
	const text = `{"step": 1}` + "\n" + `{"step": 2}` + "\n"
	file := filepath.Join(t.TempDir(), "records")
	var r Run
	for n := range len(text) + 1 {
		if err := os.WriteFile(file, []byte(text[:n]), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := r.read(file); err != nil {
			t.Fatalf("after %d bytes: %v", n, err)
		}
	}

	if want := []record{{Step: 1}, {Step: 2}}; !reflect.DeepEqual(r.records, want) {
		t.Errorf("got %+v, want %+v", r.records, want)
	}
}
