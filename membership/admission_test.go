package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// Two peers wait to be let in when the only member ends. They do not wait for
// each other.
func TestTheGroupEndsBeforeNewcomersAreIn(t *testing.T) {
	inMemory(t, func(w *world) {
		first := w.start(Config{ID: "a", Expect: 4})
		late := []*Node{w.start(Config{ID: "b"}, first), w.start(Config{ID: "c"}, first)}
		first.Close()
		began := time.Now()
		for _, n := range late {
			if _, err := n.Next(w.ctx, 0); err == nil || !strings.Contains(err.Error(), "has ended") {
				w.Errorf("%s: %v, want the news that the group has ended", n.ID(), err)
			}
		}
		if d := time.Since(began); d > 5*time.Second { // JoinTimeout would end it after 30
			w.Errorf("it took %v, want at most 5s", d)
		}
	})
}

// A peer that was stopped finds the other two dead. It may not go on alone, and
// does not wait for ever.
func TestStrandedPeerGivesUp(t *testing.T) {
	inMemory(t, func(w *world) {
		nodes := w.group("a", "b", "c")
		nodes[2].call(func(l *loop) { l.agreement.Expire(int(3 * time.Second / tickTime)) })
		nodes[0].Close()
		nodes[1].Close()
		if v, err := nodes[2].Next(w.ctx, 2); !errors.Is(err, ErrStranded) || !strings.Contains(err.Error(), "nobody has answered") {
			w.Errorf("view %v, %v; want the news that nobody answers", v, err)
		}
	})
}

// Whoever was left out knows where the others are.
func TestOthers(t *testing.T) {
	inMemory(t, func(w *world) {
		nodes := w.group("a", "b", "c")
		if err := nodes[0].Leave(w.ctx); err != nil {
			w.Fatal(err)
		}
		want := []string{nodes[1].Addr(), nodes[2].Addr()}
		slices.Sort(want)
		if got := nodes[0].Others(); !slices.Equal(got, want) {
			w.Errorf("others at %v, want %v", got, want)
		}
	})
}

// A group of two may have no more. Who comes is told so, and let in if one of
// the two leaves in time.
//
// Promise: one group.
func TestLimit(t *testing.T) {
	inMemory(t, func(w *world) {
		first := w.start(Config{ID: "a", Expect: 2, Limit: 2})
		second := w.start(Config{ID: "b"}, first)
		w.see(2, second)
		third := w.start(Config{ID: "c", JoinTimeout: 3 * time.Second}, first)
		if _, err := third.Next(w.ctx, 0); err == nil || !strings.Contains(err.Error(), "has its maximum of 2 peers") {
			w.Errorf("one too many: %v", err)
		}
		third.Close()
		next := w.start(Config{ID: "d"}, first)
		if err := second.Leave(w.ctx); err != nil {
			w.Fatal(err)
		}
		if v := w.see(2, next); v.Rank("d") != 1 {
			w.Errorf("view %v; want a and d", v)
		}
	})
}

// The founder dies while two wait with whom the group was to begin: they begin without it.
func TestFounderDiesBeforeTheBeginning(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.start(Config{ID: "a", Expect: 4})
		c, b := w.start(Config{ID: "c", Expect: 4}, a), w.start(Config{ID: "b", Expect: 4}, a)
		w.until("both have been noted", func() bool { return len(a.Missing()) == 2 })
		a.Close()
		d := w.start(Config{ID: "d", Expect: 4}, c) // the last, who could not reach the founder
		w.see(3, b, c, d)
	})
}

// A peer that closes its port without a word is missed at once, although nobody
// says that the view is of no use: the peer before it in the ring watches it.
func TestDeathIsSeenWithoutLinks(t *testing.T) {
	inMemory(t, func(w *world) {
		nodes := w.group("a", "b", "c")
		began := time.Now()
		nodes[1].Close()
		if v := w.see(2, nodes[0], nodes[2]); v.Rank("b") >= 0 || time.Since(began) > time.Second {
			w.Errorf("view %v after %v; want a and c at once", v, time.Since(began))
		}
	})
}

// 40 nodes come together, lose five at once, and take in ten, each time with few views.
func TestManyNodes(t *testing.T) {
	inMemory(t, func(w *world) {
		nodes := []*Node{w.start(Config{ID: "p00", Expect: 40})}
		born := 0
		come := func(many int, cfg Config) {
			var all sync.WaitGroup
			more, errs := make([]*Node, many), make([]error, many)
			for i := range more {
				born++
				cfg.ID = fmt.Sprintf("p%02d", born)
				cfg := w.config(cfg, nodes[0])
				all.Go(func() { more[i], errs[i] = Start(w.ctx, cfg) })
			}
			all.Wait()
			if err := errors.Join(errs...); err != nil {
				w.Fatal(err)
			}
			for _, n := range more {
				w.Cleanup(func() { n.Close() })
			}
			nodes = append(nodes, more...)
		}
		agreed := func(size int, most uint64) {
			w.Helper()
			if v := w.see(size, nodes...); v.Epoch > most {
				w.Errorf("%d views until there is one of %d peers, want at most %d", v.Epoch, size, most)
			}
		}
		come(39, Config{})
		agreed(40, 2)
		for _, n := range nodes[10:15] {
			n.Close()
		}
		nodes = slices.Delete(nodes, 10, 15)
		nodes[0].Renew(2)
		agreed(35, 4)
		come(10, Config{Party: 10})
		agreed(45, 6)
	})
}

func TestParsePolicy(t *testing.T) {
	for s, want := range map[string]policy{
		"": {}, "pause": {}, "stop": {stop: true}, "prefer=p0": {prefer: "p0"},
	} {
		if got, err := parsePolicy(s); err != nil || got != want {
			t.Errorf("%q: %+v, %v; want %+v", s, got, err, want)
		}
	}
	for _, s := range []string{"wait", "prefer", "prefer=", "stop=1", "prefer=a\nb"} {
		if got, err := parsePolicy(s); err == nil {
			t.Errorf("%q: %+v, want an error", s, got)
		}
	}
}

// Two against two: all wait and say why, and go on together when the cut heals.
//
// Promise: partitions.
func TestHalvesPause(t *testing.T) {
	inMemory(t, func(w *world) {
		core, logs := observer.New(zap.WarnLevel)
		c := new(cable)
		nodes := w.cutGroup(c, Config{Logger: zap.New(core)}, 0, 0, 1, 1)
		c.set(true)
		for _, n := range nodes {
			n.Renew(2) // as when its ring breaks
		}
		const words = "no proof that they are dead: this peer waits"
		w.until("all say that they wait", func() bool { return logs.FilterMessageSnippet(words).Len() == len(nodes) })
		for _, n := range nodes {
			if v, err := n.Next(expired(), 2); err == nil {
				w.Errorf("%s goes on with %v", n.ID(), v)
			}
		}
		said := logs.FilterMessageSnippet(words).All()[0].Message
		for _, want := range []string{"no message since ", "2 of the 4 members of view 2", "(127.0.0.1:"} {
			if !strings.Contains(said, want) {
				w.Errorf("%q does not say %q", said, want)
			}
		}
		c.set(false)
		for _, n := range nodes {
			if v, err := n.Next(w.ctx, 2); err != nil || len(v.Peers) != 4 || v.Epoch != 3 {
				w.Errorf("%s: view %d of %d peers, %v; want view 3 of all", n.ID(), v.Epoch, len(v.Peers), err)
			}
		}
	})
}

// Three against one, which stops by its policy; the others do not.
//
// Promise: partitions.
func TestMinorityStops(t *testing.T) {
	inMemory(t, func(w *world) {
		c := new(cable)
		nodes := w.cutGroup(c, Config{OnPartition: "stop"}, 0, 0, 0, 1)
		c.set(true)
		for _, n := range nodes {
			n.Renew(2)
		}
		w.see(3, nodes[:3]...)
		if v, err := nodes[3].Next(w.ctx, 2); !errors.Is(err, ErrPartitioned) || !strings.Contains(err.Error(), "3 of the 4 members") {
			w.Errorf("d: view %d, %v; want %v", v.Epoch, err, ErrPartitioned)
		}
	})
}

// One against one, and the preferred one goes on; the other comes back.
//
// This assumes that all peers have the preference of the founder.
//
// Promise: partitions.
func TestPreferredGoesOn(t *testing.T) {
	inMemory(t, func(w *world) {
		c := new(cable)
		nodes := w.cutGroup(c, Config{OnPartition: "prefer=b"}, 0, 1)
		c.set(true)
		nodes[0].Renew(2)
		nodes[1].Renew(2)
		w.see(1, nodes[1])
		c.set(false)
		if _, err := nodes[0].Next(w.ctx, 2); !errors.Is(err, ErrExcluded) {
			w.Errorf("a: %v, want %v", err, ErrExcluded)
		}
		other := w.start(Config{ID: "c", OnPartition: "prefer=a"}, nodes[1])
		if _, err := other.Next(w.ctx, 0); err == nil || !strings.Contains(err.Error(), "its group prefers b") {
			w.Errorf("c, which prefers a: %v, want an error that says whom the group prefers", err)
		}
	})
}

// With a witness one of two goes on, whoever is cut off. The witness ends when
// the peers have left.
//
// One of the two hosts must reach the witness.
//
// Promise: partitions.
func TestWitness(t *testing.T) {
	inMemory(t, func(w *world) {
		c := new(cable)
		nodes := w.cutGroup(c, Config{}, 0, 1)
		ended := make(chan error, 1)
		go func() { ended <- Witness(w.ctx, w.config(Config{ID: "w", Reach: c.end(1)}, nodes[0])) }()
		v, err := nodes[1].Next(w.ctx, 2)
		if err != nil || len(v.Peers) != 2 || len(v.Witnesses) != 1 || v.Witnesses[0].ID != "w" {
			w.Fatalf("view %+v, %v; want a and b with the witness w", v, err)
		}
		c.put(v.Witnesses[0].Addr, 1)
		c.set(true)
		nodes[0].Renew(3)
		nodes[1].Renew(3)
		if v, err := nodes[1].Next(w.ctx, 3); err != nil || len(v.Peers) != 1 || len(v.Witnesses) != 1 {
			w.Fatalf("b: %+v, %v; want b and the witness", v, err)
		}
		c.set(false)
		if _, err := nodes[0].Next(w.ctx, 3); !errors.Is(err, ErrExcluded) {
			w.Errorf("a: %v, want %v", err, ErrExcluded)
		}
		if err := nodes[1].Leave(w.ctx); err != nil {
			w.Error(err)
		}
		if err := <-ended; err != nil {
			w.Errorf("the witness ends with %v", err)
		}
	})
}

// endOf waits until a node says that the run has ended.
func (w *world) endOf(n *Node) End {
	w.Helper()
	for epoch := uint64(0); ; {
		v, err := n.Next(w.ctx, epoch)
		if over, ok := errors.AsType[*EndedError](err); ok {
			return over.End
		}
		if err != nil {
			w.Fatalf("%s: %v, want that the run has ended", n.ID(), err)
		}
		epoch = v.Epoch
	}
}

// c is cut off while a and b do the last step, and hears of it when the cut heals:
// it is in the view in which the run has ended. A newcomer hears it as well.
func TestFinishReachesWhoWasCutOff(t *testing.T) {
	inMemory(t, func(w *world) {
		c := new(cable)
		nodes := w.cutGroup(c, Config{}, 0, 0, 1)
		c.set(true)
		end := End{Group: "a", Epoch: 2, Steps: 7}
		left := make(chan error, 2)
		for _, n := range nodes[:2] {
			n.Finish(end)
			go func() { left <- n.Leave(w.ctx) }()
		}
		w.stays(nodes[2], View{Epoch: 2}, time.Second)
		c.set(false)
		if got := w.endOf(nodes[2]); got != end {
			w.Errorf("c: %+v, want %+v", got, end)
		}
		if got := w.endOf(w.start(Config{ID: "d"}, nodes[0])); got != end {
			w.Errorf("d: %+v, want %+v", got, end)
		}
		nodes[2].Finish(end)
		_ = nodes[2].Leave(w.ctx) // ends when all have left
		for range 2 {
			if err := <-left; err != nil {
				w.Error(err)
			}
		}
	})
}

// TestBusyAtTheEndIsNotSilent checks that a peer which has finished does not warn of another that is still busy, as
// with a large last checkpoint, and does not stop under the policy "stop".
func TestBusyAtTheEndIsNotSilent(t *testing.T) {
	inMemory(t, func(w *world) {
		core, logs := observer.New(zap.WarnLevel)
		nodes := w.cutGroup(new(cable), Config{Logger: zap.New(core), OnPartition: "stop"}, 0, 0)
		end := End{Group: "a", Epoch: 2, Steps: 7}

		nodes[1].Finish(end)
		left := make(chan error)
		go func() { left <- nodes[1].Leave(w.ctx) }()
		sleep(w.ctx, 2*stopAfter)
		nodes[0].Finish(end)

		if err := errors.Join(nodes[0].Leave(w.ctx), <-left); err != nil || logs.Len() > 0 {
			w.Errorf("error %v, warnings %v", err, logs.All())
		}
	})
}

// Peers of a large view finish one after the other. None then waits for word from one that has gone.
func TestAllLeaveAtTheEnd(t *testing.T) {
	inMemory(t, func(w *world) {
		nodes := w.group(strings.Fields("a b c d e f g h i j k l")...)
		v := w.see(len(nodes), nodes[0])
		var leaving sync.WaitGroup
		for _, n := range nodes {
			sleep(w.ctx, 70*time.Millisecond)
			n.Finish(End{Group: v.Group, Epoch: v.Epoch, Steps: 1})
			leaving.Go(func() {
				ctx, cancel := context.WithTimeout(w.ctx, 3*time.Second)
				defer cancel()
				if err := n.Leave(ctx); err != nil {
					w.Errorf("%s: %v", n.ID(), err)
				}
			})
		}
		leaving.Wait()
	})
}

// A launcher's word reaches a peer that waits for the dead.
func TestTell(t *testing.T) {
	inMemory(t, func(w *world) {
		nodes := w.group("a", "b")
		nodes[1].Tell(End{Group: "x", Epoch: 2, Steps: 7})
		w.stays(nodes[1], View{Epoch: 2}, time.Second) // that was another group
		end := End{Group: "a", Epoch: 2, Steps: 7}
		nodes[1].Tell(end)
		if got := w.endOf(nodes[1]); got != end {
			w.Errorf("b: %+v, want %+v", got, end)
		}
	})
}

// Who is left out and may live is missing, until it has come back under another ID.
func TestMissing(t *testing.T) {
	inMemory(t, func(w *world) {
		c := new(cable)
		nodes := w.cutGroup(c, Config{}, 0, 0, 1)
		c.set(true)
		nodes[0].Renew(2)
		w.see(2, nodes[0])
		if all := nodes[0].Missing(); len(all) != 1 || all[0].ID != "c" {
			w.Errorf("missing: %v, want c", all)
		}
		c.set(false)
		if _, err := nodes[2].Next(w.ctx, 2); !errors.Is(err, ErrExcluded) {
			w.Fatalf("c: %v, want %v", err, ErrExcluded)
		}
		addr := nodes[2].Addr()
		nodes[2].Close()
		w.start(Config{ID: "c-1", Bind: addr, Join: nodes[2].Others()})
		w.until("nobody is missed, since c is back", func() bool { return len(nodes[0].Missing()) == 0 })
	})
}

// TestRejoinedPeerIsNotMissing asks for the missing peers only after the return, as the end of a run does.
func TestRejoinedPeerIsNotMissing(t *testing.T) {
	inMemory(t, func(w *world) {
		c := new(cable)
		nodes := w.cutGroup(c, Config{}, 0, 0, 1)
		c.set(true)
		nodes[0].Renew(2)
		w.see(2, nodes[0])
		c.set(false)

		addr := nodes[2].Addr()
		nodes[2].Close()
		w.start(Config{ID: "c-1", Bind: addr, Join: []string{nodes[0].Addr()}})
		w.see(3, nodes[0])
		if all := nodes[0].Missing(); len(all) > 0 {
			w.Errorf("missing: %v, although c is back", all)
		}
	})
}

// The only peer whose address a newcomer was given loses power while that newcomer still loads its data.
func TestNewcomerOutlivesItsContact(t *testing.T) {
	inMemory(t, func(w *world) {
		var c cable
		nodes := w.cutGroup(&c, Config{}, 0, 1, 1)
		newcomer := w.start(Config{ID: "d", Held: true, Reach: c.end(1)}, nodes[0])
		c.put(newcomer.Addr(), 1)
		c.set(true)
		for _, n := range nodes[1:] {
			n.Renew(2) // as when its ring breaks
		}
		w.see(2, nodes[1:]...)

		time.Sleep(time.Minute) // of virtual time, and longer than JoinTimeout
		newcomer.Enter()
		w.see(3, nodes[1], nodes[2], newcomer)
	})
}
