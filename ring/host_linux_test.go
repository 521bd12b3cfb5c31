package ring

import "testing"

func TestRunning(t *testing.T) {
	for text, want := range map[string]int{
		"0.20 0.18 0.12 1/80 11206\n": 1, "38.86 29.66 25.37 102/154 6558\n": 102, "0.20 0.18 0.12": 0, "": 0, "a b c d e": 0,
	} {
		if got := runnableTasks([]byte(text)); got != want {
			t.Errorf("%q: %d, want %d", text, got, want)
		}
	}
	if Load() <= 0 {
		t.Error("nothing runs here, not even this test")
	}
}

func TestCountRanges(t *testing.T) {
	for list, want := range map[string]int{"0": 1, "0-1": 2, "0-3,8,10-11": 7, "": 0, "all": 0, "3-1": 0} {
		if got := countRanges(list); got != want {
			t.Errorf("%q: %d, want %d", list, got, want)
		}
	}
}

func TestAllowed(t *testing.T) {
	for status, want := range map[string]int{
		"Name:\tx\nCpus_allowed:\t3\nCpus_allowed_list:\t0-1\n":     2,
		"Name:\tx\nCpus_allowed:\tff,ffffffff,00000001\nMems:\t1\n": 41,
		"Name:\tCpus_allowed:\t3\n":                                 0,
		"":                                                          0,
	} {
		if got := allowedIn([]byte(status)); got != want {
			t.Errorf("%q allows %d processors, want %d", status, got, want)
		}
	}
	if Processors() < 1 {
		t.Error("there are no processors")
	}
}
