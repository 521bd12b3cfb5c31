package transfer

import (
	"bytes"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
	"go.uber.org/zap"
)

// Two needers fetch a state from the same donors, which can hold less than half of it.
func TestStateBeyondTheWindow(t *testing.T) {
	state := make([]byte, 2*windowPieces*PieceBytes+5)
	rand.NewChaCha8([32]byte{}).Read(state)
	ids := []string{"a", "b", "c", "d", "e", "f"}
	plan := Plan{Needs: []bool{false, true, false, false, true, false}}

	held := make([][]byte, len(ids))
	movers := make([]*Mover, len(ids))
	for rank, needs := range plan.Needs {
		if !needs {
			held[rank] = state
		}
		movers[rank] = moverOf(t, &held[rank])
	}
	plan.Sum = movers[0].own.sum()
	plan.Bytes = movers[0].own.bytes

	net := ringtest.NewNet(ringtest.Options{})
	var peers sync.WaitGroup
	for rank, self := range ids {
		peers.Go(func() {
			links := net.Transport(self)
			opened, err := ring.Open(t.Context(), ring.Config{Self: self, Peers: ids, Epoch: 1, Transport: links, Silence: time.Minute})
			if err != nil {
				t.Error(err)
				return
			}
			comm := allreduce.New(opened, allreduce.Config{})
			t.Cleanup(func() { comm.Close() })

			err = movers[rank].Move(t.Context(), Group{Comm: comm, Links: links, Peers: ids, View: 1}, plan)
			if err != nil || !bytes.Equal(held[rank], state) {
				t.Errorf("%s has %d bytes, which are not the state: %v", self, len(held[rank]), err)
			}
		})
	}
	peers.Wait()
}

// moverOf returns a Mover that has described some bytes as its state.
func moverOf(t *testing.T, state *[]byte) *Mover {
	m := &Mover{Logger: zap.NewNop(), Silence: time.Minute}
	m.Save = func(w io.Writer) error {
		_, err := w.Write(*state)
		return err
	}
	m.Load = func(r io.Reader) (err error) {
		*state, err = io.ReadAll(r)
		return err
	}

	if _, _, _, err := m.Describe(); err != nil {
		t.Fatal(err)
	}
	return m
}
