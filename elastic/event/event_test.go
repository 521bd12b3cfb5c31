package event

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
)

// A launcher reads these lines, whatever its version.
func TestLine(t *testing.T) {
	for _, tt := range []struct {
		e    Event
		want string
	}{
		{Event{Kind: Listening, ID: "p0", Addr: "10.0.0.1:1"}, `{"event":"listening","id":"p0","addr":"10.0.0.1:1"}`},
		{Event{Kind: View, ID: "p0", Epoch: 2, Rank: 1, Peers: []string{"p1", "p0"}, Addrs: []string{"a", "b"}, Left: []string{"p2"}},
			`{"event":"view","id":"p0","epoch":2,"rank":1,"peers":["p1","p0"],"addrs":["a","b"],"left":["p2"]}`},
		{Event{Kind: Slow, ID: "p0", Steps: 7, Slow: &SlowPeer{"p1", 1.5, "paging"}},
			`{"event":"slow","id":"p0","steps":7,"slow":{"id":"p1","factor":1.5,"cause":"paging"}}`},
		{Event{Kind: Step, ID: "p0", Steps: 7, Count: 9, Value: 1, Sent: 1, Commit: Commit{Was: "0a", Sum: "0b", Walk: 1, Taken: []int{3}, Passes: 1}},
			`{"event":"step","id":"p0","steps":7,"count":9,"was":"0a","sum":"0b","walk":1,"taken":[3]}`},
		{Event{Kind: Audit, ID: "p0", Record: json.RawMessage(`{"kind":"view"}`)}, `{"event":"audit","id":"p0","record":{"kind":"view"}}`},
		{Event{Kind: Done, ID: "p0", Steps: 7, Retries: 1, Group: "g", Epoch: 3}, `{"event":"done","id":"p0","epoch":3,"steps":7,"retries":1,"group":"g"}`},
	} {
		if got, err := json.Marshal(tt.e); err != nil || string(got) != tt.want {
			t.Errorf("%s, %v; want %s", got, err, tt.want)
		}
	}
}

// What goes into a black box comes out as a sentence.
func TestSentence(t *testing.T) {
	for want, e := range map[string]Event{
		"listens at a:1":    {Kind: Listening, ID: "p0", Addr: "a:1"},
		"view 2: p0 p1":     {Kind: View, Epoch: 2, Peers: []string{"p0", "p1"}},
		"p1 is proven dead": {Kind: Proven, Peers: []string{"p1"}},
		"repeats the all-reduce of step 8: ring: broken": {Kind: Retried, Steps: 7, Error: "ring: broken"},
		"step 8 waits for p1 (computing)":                {Kind: Stalled, Steps: 7, Peers: []string{"p1"}, For: "p1 (computing)"},
		"checkpoint after step 7":                        {Kind: Saved, Steps: 7, File: "x"},
		"no checkpoint after step 7: disk full":          {Kind: Unsaved, Steps: 7, Error: "disk full"},
		"did not run for 1.2s":                           {Kind: Lapse, Value: int64(1234 * time.Millisecond)},
		"was asked to end by ringrun stop":               {Kind: Ending, For: "by ringrun stop"},
	} {
		if got, weight := Sentence(e.Entry()); got != want || weight != e.Kind.Row().Weight {
			t.Errorf("%q weighs %d, want %q", got, weight, want)
		}
	}
	if got, weight := Sentence(blackbox.Event{Kind: "newer", Text: "than this"}); got != "newer: than this" || weight != 0 {
		t.Errorf("a kind that is not known: %q, %d", got, weight)
	}
}

func TestCompare(t *testing.T) {
	e := Note{Kind: "view", Peers: []string{"a", "d", "e"}}
	e.Compare([]string{"a", "b", "c", "d"}, []string{"c"})
	if !slices.Equal(e.Lost, []string{"b"}) || !slices.Equal(e.Left, []string{"c"}) || !slices.Equal(e.Joined, []string{"e"}) {
		t.Errorf("%+v", e)
	}
}

// Whatever the shares, what is shown adds up to 100 %.
func TestPercent(t *testing.T) {
	shares := func(all ...float64) (map[string]float64, []string) {
		m, ids := map[string]float64{}, []string{}
		for i, s := range all {
			id := fmt.Sprint("p", i)
			m[id], ids = s, append(ids, id)
		}
		return m, ids
	}
	even := make([]float64, 128)
	for i := range even {
		even[i] = 1. / 128
	}
	for _, all := range [][]float64{{1}, {.5, .5}, {1. / 3, 1. / 3, 1. / 3}, {.98, .01, .01}, {.995, .004, .001}, {.6, .4, 0, 0}, {.3, .2}, even} {
		m, ids := shares(all...)
		text, sum := Percent(m, ids), 0.0
		for i, id := range ids {
			n, err := strconv.ParseFloat(text[id], 64)
			if err != nil || (n == 0) != (all[i] == 0) {
				t.Errorf("%v: %s is shown as %q", all, id, text[id])
			}
			sum += n
		}
		if sum < 99.99 || sum > 100.01 {
			t.Errorf("%v: %v adds up to %v", all, text, sum)
		}
	}
	m, ids := shares(.5, .25)
	if text := Percent(m, append(ids, "new")); len(text) != 2 || text["p0"] != "67" || text["p1"] != "33" {
		t.Errorf("of two peers of three that are left: %v", text)
	}
}
