package hang

import (
	"maps"
	"testing"
	"time"
)

// An other is a second peer, as a function of the time since the pause began.
type other func(time.Duration) Progress

func waits(d time.Duration) Progress { return Progress{Steps: 50, HasState: true, Waiting: d} }
func hangs(d time.Duration) Progress { return Progress{Steps: 50, HasState: true, Busy: d} }
func joins(d time.Duration) Progress { return Progress{Waiting: d} }
func isOld(d time.Duration) Progress { return Progress{Steps: 9, HasState: true, Waiting: d} }
func trains(time.Duration) Progress  { return Progress{Steps: 99, HasState: true} }

func isFaster(d time.Duration) Progress {
	if d < 25*time.Second {
		return hangs(d)
	}
	return waits(d - 25*time.Second)
}

var training = Peer{Progress: Progress{Rank: 1, Steps: 50, HasState: true}, StepTime: time.Second}

// verdicts has the verdicts of a pause, by the second.
type verdicts map[int]Verdict

func pause(j *Judge, self Peer, o other, seconds int) verdicts {
	ask := func() []Progress {
		if o == nil {
			return nil
		}
		return []Progress{o(self.Busy)}
	}

	all := verdicts{}
	for second := range seconds {
		self.Busy = time.Duration(second) * time.Second
		if v := j.Look(self, ask); v != Continue {
			all[second] = v
		}
	}
	return all
}

func TestVerdicts(t *testing.T) {
	const timeout = 30 * time.Second
	saved := Peer{Progress: training.Progress, StepTime: time.Second, CanResume: true}
	ended := Peer{Progress: training.Progress, CanResume: true, IsOver: true}
	slow := Peer{Progress: training.Progress, StepTime: time.Minute}

	for name, tt := range map[string]struct {
		timeout time.Duration
		self    Peer
		other   other
		want    verdicts
	}{
		"awaited":                    {0, saved, waits, verdicts{10: Report}},
		"alone":                      {0, saved, nil, verdicts{60: Report}},
		"rank 0 hangs too":           {0, training, hangs, nil},
		"long steps":                 {0, slow, waits, verdicts{240: Report}},
		"timeout":                    {timeout, training, waits, verdicts{10: Report, 30: Kill}},
		"left behind":                {timeout, training, trains, verdicts{10: Report, 30: Kill}},
		"last holder":                {timeout, training, joins, verdicts{30: Spare}},
		"last current holder":        {timeout, training, isOld, verdicts{10: Report, 30: Spare}},
		"all hang with a checkpoint": {timeout, saved, hangs, verdicts{30: Kill}},
		"all are slow":               {timeout, saved, isFaster, verdicts{30: Report, 40: Kill}},
		"loading":                    {timeout, Peer{CanResume: true}, waits, verdicts{60: Report}},
		"after the last step":        {timeout, ended, nil, verdicts{60: Report}},
	} {
		if got := pause(&Judge{Timeout: tt.timeout}, tt.self, tt.other, 3600); !maps.Equal(got, tt.want) {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
}

func TestSlowEvaluationIsReportedOnce(t *testing.T) {
	var j Judge
	reports := 0
	for i := range 100 {
		reports += len(pause(&j, training, waits, 100+i))
	}
	if hang := pause(&j, training, waits, 3600); reports != 1 || len(hang) != 1 {
		t.Errorf("%d reports of evaluations, and then %v of a hang", reports, hang)
	}
}
