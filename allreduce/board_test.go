package allreduce

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// alone is a board on which the other peer never does anything.
type alone [2][]int64

func (a *alone) Sheet(rank int) []byte    { return Of(a[rank]).Bytes() }
func (a *alone) Arena(int) []byte         { return nil }
func (a *alone) Close() error             { return nil }
func (a *alone) Post(at int, v uint64)    { a[0][at/8] = int64(v) }
func (a *alone) Peek(rank, at int) uint64 { return uint64(a[rank][at/8]) }
func (a *alone) Await(int, int, uint64, func() error) (uint64, error) {
	return 0, errors.New("it will never come")
}

// TestFailedTurnIsTheLast: a turn fails while another peer still reads what was
// posted in it. What is next here leaves that as it is.
func TestFailedTurnIsTheLast(t *testing.T) {
	mem := &alone{make([]int64, 1<<17), make([]int64, 1<<17)}
	c := loneComm(t)
	turns := newBoardQueue(c.engine, mem)
	first, second := []int64{1, 2, 3}, []int64{4, 5, 6}
	for _, x := range [][]int64{first, second} {
		w := newAllReduce(c.engine, Of(x), Sum, nil)
		w.collective = w
		if err := turns.do(context.Background(), &w.Work, true); err == nil {
			t.Fatal("a turn that nobody else takes went well")
		}
		const wordGone, posted = 640 / 8, (128 + 40) / 8 // see board.pages
		if gone := mem[0][wordGone]; gone != 1 {
			t.Errorf("gone is %d, want 1", gone)
		}
		if got := mem[0][posted : posted+3]; !slices.Equal(got, first) {
			t.Errorf("posted is %v, want %v", got, first)
		}
	}
	c.Close()
}

// loneComm returns a Comm of rank 0 of two, whose peer never does anything.
func loneComm(t testing.TB) *Comm {
	t.Helper()
	net := ringtest.NewNet(ringtest.Options{})
	rings := make(chan *ring.Ring, 2)
	for _, self := range []string{"a", "b"} {
		go func() {
			r, err := ring.Open(t.Context(), ring.Config{Self: self, Peers: []string{"a", "b"}, Epoch: 1, Transport: net.Transport(self)})
			if err != nil {
				t.Error(err)
			}
			rings <- r
		}()
	}
	mine, theirs := <-rings, <-rings
	if mine == nil || theirs == nil {
		t.FailNow()
	}
	if mine.Rank() != 0 {
		mine, theirs = theirs, mine
	}
	t.Cleanup(func() { theirs.Close() })
	return New(mine, Config{})
}
