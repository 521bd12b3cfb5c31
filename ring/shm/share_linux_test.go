package shm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
	"golang.org/x/sys/unix"
)

// boards opens the board of an epoch on all transports.
func boards(t *testing.T, ts []*Transport, epoch uint64) []ring.Board {
	t.Helper()
	var peers []string
	for _, tr := range ts {
		peers = append(peers, tr.cfg.ID)
	}
	all := make([]ring.Board, len(ts))
	var wait sync.WaitGroup
	for i, tr := range ts {
		wait.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			b, err := tr.Share(ctx, peers, ring.Edge{Self: tr.cfg.ID, Epoch: epoch, Lane: 80})
			if err != nil {
				t.Errorf("%s: %v", tr.cfg.ID, err)
				return
			}
			all[i] = b
		})
	}
	wait.Wait()
	if t.Failed() {
		t.FailNow()
	}
	return all
}

// TestShare: everybody sees what everybody else writes, in one epoch after the
// other, and can write nowhere but to its own.
func TestShare(t *testing.T) {
	ringtest.CheckLeaks(t)
	checkHoldings(t)
	ts := group(t, 4, nil)
	for epoch := range uint64(3) {
		all := boards(t, ts, epoch+1)
		for i, b := range all {
			b.Sheet(i)[1000] = byte(10*epoch) + byte(i)
			vector, err := ts[i].Alloc(100)
			if err != nil {
				t.Fatal(err)
			}
			defer ts[i].Free(vector)
			vector[0] = byte(10*epoch) + byte(i)
			at, _ := ts[i].arena.offsetOf(vector)
			b.Post(8, uint64(at)+1)
		}
		for i, b := range all {
			for j := range all {
				want := byte(10*epoch) + byte(j)
				if got := b.Sheet(j)[1000]; got != want {
					t.Errorf("%d sees %d in the sheet of %d, want %d", i, got, j, want)
				}
				at := b.Peek(j, 8) - 1
				if got := b.Arena(j)[at]; got != want {
					t.Errorf("%d sees %d in the arena of %d, want %d", i, got, j, want)
				}
			}
		}
		checkProtected(t, all)
		for _, b := range all {
			b.Close()
		}
	}
}

// checkProtected holds the mappings of others' memory to be read-only.
func checkProtected(t *testing.T, all []ring.Board) {
	t.Helper()
	b := all[0].(*board)
	for rank := 1; rank < len(all); rank++ {
		for _, mem := range [][]byte{b.mem[rank], b.Arena(rank)} {
			if err := unix.Mprotect(mem[:pageBytes], unix.PROT_READ|unix.PROT_WRITE); err == nil {
				t.Errorf("rank 0 can make the memory of rank %d writable", rank)
			}
		}
	}
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil || !strings.Contains(string(maps), "memfd:ringrun") {
		t.Errorf("%v, or no segment is mapped", err)
	}
}

// inTime plays something in which peers must hear each other within a time. If it does not end as it
// should, the machine may be busy: then it is played again with more time.
func inTime(t *testing.T, play func(unit time.Duration) error) {
	t.Helper()
	for unit := 50 * time.Millisecond; ; unit *= 4 {
		err := play(unit)
		if err == nil {
			return
		}
		if unit > patience/4 {
			t.Fatal(err)
		}
	}
}

// TestShareFails: without all peers there is no board, and nothing is left.
func TestShareFails(t *testing.T) {
	ringtest.CheckLeaks(t)
	checkHoldings(t)
	inTime(t, func(unit time.Duration) error { return shareWithout(t, 3, 2, unit, nil) })
}

// shareWithout lets n peers make a board, of which the culprit does something else, once the others
// have had time to meet. It returns an error if any of them does not say whose fault it is that there is none.
func shareWithout(t *testing.T, n, culprit int, unit time.Duration, does func(s *fdExchange, ctx context.Context)) error {
	ts := group(t, n, nil)
	var peers []string
	for _, tr := range ts {
		tr.grace = unit
		peers = append(peers, tr.cfg.ID)
		defer tr.Close()
	}
	ctx, cancel := ring.WithPatience(t.Context(), 4*unit, func() float64 { return 0 })
	defer cancel()
	errs := make([]error, n)
	var wait sync.WaitGroup
	for i, tr := range ts {
		at := ring.Edge{Self: tr.cfg.ID, Epoch: 1, Lane: 80}
		wait.Go(func() {
			if i == culprit {
				if does != nil {
					<-time.After(2 * unit) // the others stand in the tree
					s := &fdExchange{t: tr, peers: peers, at: at, rank: i, files: make([]files, n), cancel: func() {}}
					does(s, ctx)
					for _, l := range s.conns {
						l.conn.Close()
					}
				}
				return
			}
			b, err := tr.Share(ctx, peers, at)
			if err == nil {
				b.Close()
			}
			if err == nil || !strings.HasPrefix(err.Error(), "memory of "+peers[culprit]+": ") {
				errs[i] = fmt.Errorf("%s: %v, want an error about the memory of %s", peers[i], err, peers[culprit])
			}
		})
	}
	wait.Wait()
	return errors.Join(errs...)
}

// TestShareManyPeers: descriptors come to all, however far apart peers are in the tree.
func TestShareManyPeers(t *testing.T) {
	ringtest.CheckLeaks(t)
	checkHoldings(t)
	const n = 40 // more than go with one message
	all := boards(t, group(t, n, nil), 1)
	for i, b := range all {
		b.Post(8, uint64(i)+1)
	}
	for i, b := range all {
		for j := range all {
			if got := b.Peek(j, 8); got != uint64(j)+1 {
				t.Fatalf("%d sees %d of %d", i, got, j)
			}
		}
	}
	for _, b := range all {
		b.Close()
	}
}

// TestShareCulprit: one of many never comes, dies, hangs or lies when it has been let
// in. All others learn in time which one.
func TestShareCulprit(t *testing.T) {
	ringtest.CheckLeaks(t)
	checkHoldings(t)
	const n, culprit = 23, 5 // it has some above and some below
	for _, tt := range []struct {
		name string
		does func(s *fdExchange, ctx context.Context)
	}{
		{"never comes", nil},
		{"dies", func(s *fdExchange, ctx context.Context) {
			l, err := s.connect(ctx, parent(culprit))
			if err == nil {
				l.conn.Close()
			}
		}},
		{"hangs", func(s *fdExchange, ctx context.Context) {
			s.connect(ctx, parent(culprit))
			<-ctx.Done()
			time.Sleep(3 * s.t.grace) // it does not even end
		}},
		{"lies", func(s *fdExchange, ctx context.Context) {
			l, err := s.connect(ctx, parent(culprit))
			if err != nil {
				return
			}
			null, err := os.Open(os.DevNull)
			if err != nil {
				panic(err)
			}
			defer null.Close()
			for _, rank := range s.subtree(culprit) {
				s.files[rank] = files{sheet: int(null.Fd()), arena: int(null.Fd())}
			}
			s.sendFiles(ctx, l, s.subtree(culprit))
			s.files = nil
			<-ctx.Done()
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			inTime(t, func(unit time.Duration) error { return shareWithout(t, n, culprit, unit, tt.does) })
		})
	}
}

// TestAwait: a value that comes soon, late, or never.
func TestAwait(t *testing.T) {
	ringtest.CheckLeaks(t)
	ts := group(t, 2, nil)
	all := boards(t, ts, 1)
	defer all[0].Close()
	defer all[1].Close()
	errStop := errors.New("stop")
	never := func() error { return nil }
	for i, after := range []time.Duration{0, 30 * time.Microsecond, time.Millisecond, 20 * time.Millisecond} {
		value := uint64(i + 1)
		posted := make(chan struct{})
		time.AfterFunc(after, func() {
			all[1].Post(64, value)
			close(posted)
		})
		if v, err := all[0].Await(1, 64, value, never); err != nil || v != value {
			t.Errorf("after %v: %d, %v; want %d", after, v, err, value)
		}
		<-posted
	}
	begin := time.Now()
	quit := func() error {
		if time.Since(begin) > 50*time.Millisecond {
			return errStop
		}
		return nil
	}
	if _, err := all[0].Await(1, 64, 100, quit); !errors.Is(err, errStop) {
		t.Errorf("%v, want what quit says", err)
	}
	if d := time.Since(begin); d > patience {
		t.Errorf("it took %v to ask quit", d)
	}
	all[1].Post(64, 100)
	if v, err := all[0].Await(1, 64, 100, func() error { return errStop }); err != nil || v != 100 {
		t.Errorf("%d, %v; want what was posted before", v, err)
	}
}
