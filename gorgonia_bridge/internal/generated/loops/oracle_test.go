package loops

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
)

// An oracle has the results of the plain program.
type oracle struct {
	t      *testing.T
	habits Habits
	// moments are those through which it passes.
	moments []Moment
	// results has one for each value of Process.Seeds so far.
	results map[[2]int64]Result
}

// newOracle also checks the wrapped program without a launcher, and returns its problem or "".
func newOracle(t *testing.T, h Habits) (o *oracle, problem string) {
	o = &oracle{t: t, habits: h, results: map[[2]int64]Result{}}
	alone, err := runAlone(t, h, [2]int64{})
	if isAlwaysRefused(h) {
		o.moments = []Moment{{Step: 1, Place: BeforePass}}
		if err == nil || !strings.Contains(err.Error(), mistakes[h["mistake"]]) {
			return o, fmt.Sprint("without a launcher, the mistake is not refused: ", err)
		}
		return o, ""
	}
	if err != nil {
		return o, fmt.Sprint("without a launcher: ", err)
	}

	if _, o.moments, err = runPlain(t, h, [2]int64{}); err != nil {
		return o, fmt.Sprint("the plain program: ", err)
	}
	want := o.result([2]int64{})
	if problem = cmp.Or(want.Difference(alone, h.Tolerance()), want.Missing(false, alone)); problem != "" {
		return o, "without a launcher: " + problem
	}
	return o, ""
}

func (o *oracle) result(seeds [2]int64) Result {
	if o.results[seeds] != nil {
		return o.results[seeds]
	}

	// Gorgonia seeds Dropout from the clock, so such a program can be compared only with itself without a launcher.
	var err error
	if o.habits.Has("dropout", "half") {
		o.results[seeds], err = runAlone(o.t, o.habits, seeds)
	} else {
		o.results[seeds], _, err = runPlain(o.t, o.habits, seeds)
	}
	if err != nil {
		o.t.Error(err)
	}
	return o.results[seeds]
}

// match returns the result with which all these processes agree, or else their difference from the likeliest one. A model with
// random weights may begin with those of any process, and there have been so many.
func (o *oracle) match(processes []*process, started int) (want Result, difference string) {
	firsts, seconds := 1, 1
	if o.habits.Has("start", "random") {
		firsts = started
	}
	if o.habits.Has("trainings", "one for each of two models") {
		seconds = firsts
	}

	for i := range firsts * seconds {
		want = o.result([2]int64{int64(i / seconds), int64(i % seconds)})
		own := ""
		for _, p := range processes {
			if d := want.Difference(p.result, o.habits.Tolerance()); d != "" {
				own = cmp.Or(own, p.id+": "+d)
			}
		}
		if own == "" {
			return want, ""
		}
		difference = cmp.Or(difference, own)
	}
	return nil, difference
}
