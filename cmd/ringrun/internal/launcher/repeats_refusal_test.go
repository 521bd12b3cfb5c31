package launcher

import "testing"

// TestRefusalIsShownOnce checks that a refusal and its example are printed for one worker, although no peer has reported them.
func TestRefusalIsShownOnce(t *testing.T) {
	var r reasons
	for worker, want := range []bool{false, true} {
		var stderr stderrReason
		for _, line := range []string{"ringrun.Error: train.py:3: write the loop as:", "", "    replica.step()"} {
			r.recordRefusal([]byte(line))
			stderr.add(line)
			if got := r.repeats(worker, []byte(line)); got != want {
				t.Errorf("repeats(%d, %q) = %v; want %v", worker, line, got, want)
			}
		}

		if !r.shown(refusalIn(stderr.String())) {
			t.Errorf("the reason of worker %d, %q, does not count as shown", worker, stderr.String())
		}
		if r.repeats(worker, []byte("other output")) || r.repeats(worker, []byte("  and more")) {
			t.Errorf("later output of worker %d is dropped", worker)
		}
	}
}
