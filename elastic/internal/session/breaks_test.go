package session

import (
	"context"
	"testing"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
)

type limited struct{ ring.Transport }

func (limited) Limits() ring.Limits { return ring.Limits{FrameBytes: 1000} }

// fourHosts returns the Opening of peer b in a ring of a, b, c and d.
func fourHosts() *Opening {
	view := membership.View{Epoch: 8}
	peers := map[string]meta{}
	for _, id := range []string{"a", "b", "c", "d"} {
		view.Peers = append(view.Peers, membership.Peer{ID: id})
		peers[id] = meta{Place: id, id: id}
	}
	s := &Session{Links: limited{}, book: &addressBook{peers: peers}}
	return s.BeginOpening(view, "b", OpeningConfig{})
}

func toldBy(peer string) account { return account{View: 7, Origin: peer} }

func sawClose(peer string) account {
	return account{View: 7, Failure: failure{Peer: peer, Cause: "closed"}}
}

func sawReset(peer string) account {
	return account{View: 7, Failure: failure{Peer: peer, Cause: "reset", IsReset: true}}
}

// A peer that ends its ring in the middle of a frame makes a healthy link fail at its neighbour.
func TestEchoesAreNotBlamed(t *testing.T) {
	excused := account{View: 7, IsExcused: true}
	silence := account{View: 7, Origin: "a", IsSilence: true}

	for name, tt := range map[string]struct {
		accounts []account // of a, b, c and d
		want     string
	}{
		"a reset":                   {[]account{toldBy("b"), sawReset("c"), toldBy("b"), toldBy("b")}, "b c"},
		"a reset and its echoes":    {[]account{sawClose("d"), sawReset("c"), sawClose("a"), toldBy("b")}, "b c"},
		"a proxy closes":            {[]account{sawClose("d"), sawClose("c"), sawClose("b"), toldBy("c")}, "b c"},
		"only one end notices that": {[]account{sawClose("d"), sawClose("c"), toldBy("b"), toldBy("b")}, "b c"},
		"any may be the echo":       {[]account{sawClose("d"), sawClose("a"), sawClose("b"), sawClose("c")}, ""},
		"a peer closes its ring":    {[]account{toldBy("b"), sawReset("c"), excused, toldBy("b")}, ""},
		"a peer was suspended":      {[]account{silence, sawReset("c"), silence, silence}, ""},
		"a guest names a stranger":  {[]account{toldBy("b"), sawReset("x"), toldBy("b"), toldBy("b")}, ""},
		"a peer returns":            {[]account{toldBy("b"), sawReset("c"), toldBy("b"), {View: 3, IsExcused: true}}, "b c"},
	} {
		var h History
		got := ""
		if reset := h.conclude(fourHosts(), tt.accounts).Reset; reset != nil {
			got = reset.Hosts
		}
		if got != tt.want || len(h.culprits) > 1 || (len(h.culprits) == 1) != (tt.want != "") {
			t.Errorf("%s: %q is named, and the culprits are %v; want %q", name, got, h.culprits, tt.want)
		}
	}
}

func TestWhichBreaksCount(t *testing.T) {
	for name, tt := range map[string]struct {
		last     account // that of d
		isTested bool
	}{
		"the run is stuck":    {toldBy("b"), true},
		"one peer advances":   {account{View: 7, Origin: "b", HasAdvanced: true}, false},
		"a peer has vanished": {account{View: 7, IsExcused: true}, false},
	} {
		first := account{View: 7, Origin: "b", Breaks: breaksBeforeTest - 1, Sent: 5000}
		review := new(History).conclude(fourHosts(), []account{first, sawReset("c"), toldBy("b"), tt.last})
		if isTested := review.bytes > first.Sent; isTested != tt.isTested {
			t.Errorf("%s: the load test has %d bytes", name, review.bytes)
		}
	}
}

// A further view may come while the links are tested, as when a peer reports the silence in the last ring late.
func TestInterruptedLoadTestStaysDue(t *testing.T) {
	o := fourHosts()
	var h History
	stuck := account{View: 7, Origin: "b", Breaks: breaksBeforeTest - 1}
	want := h.conclude(o, []account{stuck, sawReset("c"), stuck, stuck}).bytes

	mine := h.account(o, Outcome{Opening: o, Err: context.Canceled})
	if got := new(History).conclude(o, []account{{}, mine, {}, {}}).bytes; got != want || want == 0 {
		t.Errorf("the next test has %d bytes, want %d", got, want)
	}
}
