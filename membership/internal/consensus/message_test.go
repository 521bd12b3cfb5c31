package consensus

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
)

// sayings has a message of each kind, as peers send them.
func sayings() []Message {
	a, b := Peer{ID: "a", Addr: "10.0.0.1:7946", Meta: []byte{0, 1, 255}}, Peer{ID: "b", Addr: "[::1]:7946"}
	v := &View{Epoch: 3, Group: "a", Peers: []Peer{a, b}}
	from := func(m Message) Message {
		m.Group, m.From, m.Addr, m.To = "a", "a", a.Addr, "b"
		return m
	}
	return []Message{
		{Kind: KindJoin, From: "b", Addr: b.Addr, Newcomers: []Peer{b}},
		from(Message{Kind: kindLeave, Epoch: 3}),
		from(Message{Kind: kindRenew, Epoch: 3, Ballot: Ballot{1, 0}}),
		from(Message{Kind: kindOver, Epoch: 3, Steps: 9}),
		from(Message{Kind: kindPrepare, Epoch: 3, Ballot: Ballot{2, 0}}),
		from(Message{Kind: kindPromise, Epoch: 3, Ballot: Ballot{2, 0}, Newcomers: []Peer{b}, Leaving: []string{"c"}}),
		from(Message{Kind: kindPromise, Epoch: 3, Ballot: Ballot{2, 0}, Accepted: Ballot{1, 1}, View: v}),
		from(Message{Kind: kindAccept, Epoch: 3, Ballot: Ballot{lastRound, 0}, View: v}),
		from(Message{Kind: kindAccepted, Epoch: 3, Ballot: Ballot{2, 0}}),
		from(Message{Kind: kindRefuse, Epoch: 3, Ballot: Ballot{4, -1}}),
		from(Message{Kind: kindDecided, Epoch: 3, Ballot: Ballot{2, 0}, View: v}),
		from(Message{Kind: kindAsk, Epoch: 3}),
		from(Message{Kind: kindFull, Limit: 4}),
		from(Message{Kind: kindNoted}),
		from(Message{Kind: kindBusy, Epoch: 3, Ballot: Ballot{1, 0}, Subtree: []span{{2, 9}}}),
		from(Message{Kind: kindNews, Epoch: 3, Unwanted: true, Party: 2, Leaving: []string{"c"}, Newcomers: []Peer{b}}),
		from(Message{Kind: kindPrepare, Epoch: 3, Ballot: Ballot{2, 0}, Subtree: []span{{1, 7}, {9, 10}}}),
		from(Message{Kind: kindAccepted, Epoch: 3, Ballot: Ballot{2, 0}, Also: []span{{1, 7}}, Dead: []string{"c"}}),
		from(Message{Kind: kindDecided, Epoch: 3, Change: &change{Base: "a", Peers: []span{{0, 2}, {3, 4}}, Others: []Peer{b}}}),
		from(Message{Kind: KindSignal, Data: []byte("offer")}),
	}
}

func TestMessageRoundTrip(t *testing.T) {
	for _, m := range sayings() {
		got, err := Decode(m.Encode())
		if err != nil || !reflect.DeepEqual(got, m) {
			t.Errorf("%s comes back as %+v, %v; want %+v", m.Kind, got, err, m)
		}
	}
}

// A view may have as many peers as MaxPeers says, with all that they tell of themselves.
func TestLargestView(t *testing.T) {
	v := &View{Epoch: 2, Group: "g"}
	for i := range MaxPeers {
		v.Peers = append(v.Peers, Peer{ID: fmt.Sprintf("p%05d-12ab", i), Addr: "192.168.100.200:41234", Meta: make([]byte, 300)})
	}
	m, err := Decode(Message{Kind: kindDecided, From: "a", Epoch: 2, View: v}.Encode())
	if err != nil || len(m.View.Peers) != MaxPeers {
		t.Error(err)
	}
}

func TestMessageInvalid(t *testing.T) {
	a := Peer{ID: "a", Addr: "a:1"}
	view := func(epoch uint64, group string, peers ...Peer) *View {
		return &View{Epoch: epoch, Group: group, Peers: peers}
	}
	many := make([]Peer, MaxPeers+1)
	for i := range many {
		many[i] = Peer{ID: fmt.Sprint(i), Addr: "a:1"}
	}
	long := strings.Repeat("x", maxName+1)
	for name, m := range map[string]Message{
		"no kind":                {From: "a"},
		"unknown kind":           {Kind: "hello", From: "a"},
		"from nobody":            {Kind: kindRenew},
		"long name":              {Kind: kindRenew, From: long},
		"long address":           {Kind: kindRenew, From: "a", Addr: long},
		"no round above":         {Kind: kindPrepare, From: "a", Ballot: Ballot{1<<64 - 1, 0}},
		"accept without view":    {Kind: kindAccept, From: "a", Epoch: 2},
		"decided without view":   {Kind: kindDecided, From: "a", Epoch: 2},
		"view without peers":     {Kind: kindDecided, From: "a", Epoch: 2, View: view(2, "g")},
		"view of epoch 0":        {Kind: kindDecided, From: "a", View: view(0, "g", a)},
		"view of another epoch":  {Kind: kindAccept, From: "a", Epoch: 3, View: view(2, "g", a)},
		"promise of old view":    {Kind: kindPromise, From: "a", Epoch: 3, View: view(2, "g", a)},
		"view without group":     {Kind: kindDecided, From: "a", Epoch: 2, View: view(2, "", a)},
		"view with a peer twice": {Kind: kindDecided, From: "a", Epoch: 2, View: view(2, "g", a, a)},
		"peer without name":      {Kind: kindDecided, From: "a", Epoch: 2, View: view(2, "g", Peer{Addr: "a:1"})},
		"peer without address":   {Kind: kindDecided, From: "a", Epoch: 2, View: view(2, "g", Peer{ID: "a"})},
		"peer with long name":    {Kind: kindDecided, From: "a", Epoch: 2, View: view(2, "g", Peer{ID: long, Addr: "a:1"})},
		"peer with long meta":    {Kind: KindJoin, From: "a", Newcomers: []Peer{{ID: "a", Addr: "a:1", Meta: make([]byte, MaxMeta+1)}}},
		"too many peers":         {Kind: kindDecided, From: "a", Epoch: 2, View: view(2, "g", many...)},
		"too many newcomers":     {Kind: kindPromise, From: "a", Newcomers: many},
		"join of nobody":         {Kind: KindJoin, From: "a"},
		"join of another":        {Kind: KindJoin, From: "b", Newcomers: []Peer{a}},
		"join of two":            {Kind: KindJoin, From: "a", Newcomers: []Peer{a, {ID: "b", Addr: "b:1"}}},
	} {
		if _, err := Decode(m.Encode()); !errors.Is(err, errMessage) {
			t.Errorf("%s: error %v, want %v", name, err, errMessage)
		}
	}
}

func TestDecodeNotMessages(t *testing.T) {
	good := string(sayings()[1].Encode())
	for name, b := range map[string]string{
		"nothing":       "",
		"noise":         "\x00\xff\x17",
		"cut short":     good[:len(good)-1],
		"two":           good + good,
		"unknown field": `{"kind":"renew","from":"a","addr":"a:1","colour":1}`,
		"wrong type":    `{"kind":"renew","from":7}`,
		"negative":      `{"kind":"renew","from":"a","addr":"a:1","epoch":-1}`,
		"too long":      good + strings.Repeat(" ", maxMessage),
	} {
		if _, err := Decode([]byte(b)); !errors.Is(err, errMessage) {
			t.Errorf("%s: error %v, want %v", name, err, errMessage)
		}
	}
}

// FuzzDecode feeds the parser noise. What it takes must survive a round trip, and
// must not harm an agreement, from whomever it comes.
//
// Promise: hostile traffic.
func FuzzDecode(f *testing.F) {
	for _, m := range sayings() {
		f.Add(m.Encode())
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := Decode(b)
		if err != nil {
			return
		}
		again, err := Decode(m.Encode())
		if err != nil || string(again.Encode()) != string(m.Encode()) {
			t.Fatalf("%+v comes back as %+v, %v", m, again, err)
		}
		v := View{Epoch: 2, Group: "a", Peers: peers("a b c d e")}
		a := New(Config{Self: v.Peers[1]})
		a.few = 2
		a.adopt(v, Ballot{})
		a.Step(m)
		a.Renew(2)
		for range 2 * (grace + patience) {
			a.Tick()
			out, _, _ := a.Ready()
			for _, o := range out {
				if _, err := Decode(o.Encode()); err != nil {
					t.Fatalf("after %+v it sends %+v: %v", m, o, err)
				}
			}
		}
		if !a.excluded && !a.view.has("b") {
			t.Fatalf("after %+v it is in %v", m, show(a.view))
		}
	})
}

// What is compressed may say that it is larger than any Message, or be cut off.
func TestMessageCompressed(t *testing.T) {
	v := &View{Epoch: 2, Group: "g"}
	for i := range 40 {
		v.Peers = append(v.Peers, Peer{ID: fmt.Sprint("p", i), Addr: "10.0.0.1:7946", Meta: make([]byte, 300)})
	}
	b := Message{Kind: kindDecided, From: "a", Epoch: 2, View: v}.Encode()
	if b[0] != packed || len(b) > 8<<10 {
		t.Errorf("a view of 40 takes %d bytes, want it to be compressed", len(b))
	}
	if _, err := Decode(b); err != nil {
		t.Error(err)
	}
	for _, b := range [][]byte{b[:len(b)/2], {packed}, {packed, 0xff, 0xff, 0xff, 0xff, 0x0f, 0}} {
		if _, err := Decode(b); !errors.Is(err, errMessage) {
			t.Errorf("%x: %v, want that it is not a message", b[:min(len(b), 8)], err)
		}
	}
}
