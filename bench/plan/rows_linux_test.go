package plan

import (
	"errors"
	"fmt"
	"sort"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	realcodec "github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/allreduce/sparse"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/shm"
)

const rowLength = 16

// TestRowsAsInARun finds the number of touched rows from which on a prediction sends whole tables, and checks that
// real peers send rows just below it, and whole tables just above.
func TestRowsAsInARun(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	links := map[string]Link{
		"shared memory": {},
		"10 Gbit":       {20 * time.Microsecond, 1.2e9},
		"continents":    {50 * time.Millisecond, 120e6},
		"homes":         {20 * time.Millisecond, 2.5e6},
	}
	for name, link := range links {
		for _, peers := range []int{2, 3, 8} {
			for _, codec := range []string{"raw", "half", "int8"} {
				t.Run(fmt.Sprintf("%s/%d peers/%s", name, peers, codec), func(t *testing.T) {
					s := Setup{Peers: peers, Codec: codec, Link: link, Compute: time.Millisecond}
					if link == (Link{}) {
						s.Slots = peers
					}
					comms := openComms(t, s)
					for _, rows := range []int{1000, 3000, 1 << 14} { // the first table is too small to be counted
						s.Params = rows * rowLength
						compareChoices(t, s, comms)
					}
				})
			}
		}
	}
}

func compareChoices(t *testing.T, s Setup, comms []*allreduce.Comm) {
	predictsRows := func(touched int) bool {
		s.Tables.Touched = touched
		p, err := s.Predict()
		if err != nil {
			t.Fatal(err)
		}
		return p.Algorithm == "rows"
	}
	rows := s.Params / rowLength
	breakEven := 1 + sort.Search(rows, func(i int) bool { return !predictsRows(i + 1) })

	margin := 2 + breakEven/100
	for _, touched := range []int{max(1, breakEven-margin), min(rows, breakEven+margin)} {
		if got, want := predictsRows(touched), sendsRows(t, comms, rows, touched); got != want {
			t.Errorf("%d of %d rows: the prediction sends rows: %v, the run: %v", touched, rows, got, want)
		}
	}
}

// sendsRows reports whether the peers sum a table by rows if each has touched so many.
func sendsRows(t *testing.T, comms []*allreduce.Comm, rows, touched int) bool {
	byRows := make([]bool, len(comms))
	onEach(t, len(comms), func(rank int) error {
		gradient := make([]float32, rows*rowLength)
		for i := range touched * rowLength {
			gradient[i] = 1
		}
		x := allreduce.Of(gradient)
		v := &sparse.Vector{Dense: x}
		v.Cut(0, x.Len(), 0, rowLength)
		v.Take(x)

		summer := &sparse.Summer{Mode: sparse.Auto}
		summer.Begin(comms[rank], 0)
		summer.Look(v)
		err := summer.Sum(t.Context(), []*sparse.Vector{v}, 1)
		byRows[rank] = v.ByRows()
		return err
	})
	return byRows[0]
}

// openComms returns the communicators of the peers of s. They have measured exactly its Link.
func openComms(t *testing.T, s Setup) []*allreduce.Comm {
	var peers []string
	for rank := range s.Peers {
		peers = append(peers, fmt.Sprint("p", rank))
	}
	codec, err := realcodec.ByName(s.Codec)
	if err != nil {
		t.Fatal(err)
	}

	var costs allreduce.Costs
	for i := range costs {
		costs[i].Step = float64(s.Link.Latency)
		costs[i].Bytes = [3]float64{0, 1e9 * (16<<10 - 8) / s.Link.Bandwidth, 1e9 * (256<<10 - 8) / s.Link.Bandwidth}
	}

	transports := openTransports(t, peers, s.Slots == s.Peers)
	comms := make([]*allreduce.Comm, s.Peers)
	onEach(t, s.Peers, func(rank int) error {
		cfg := ring.Config{Self: peers[rank], Peers: peers, Epoch: 1, Transport: transports[rank], Chords: true, Silence: time.Minute}
		r, err := ring.Open(t.Context(), cfg)
		if err != nil {
			return err
		}
		comms[rank] = allreduce.New(r, allreduce.Config{Codec: codec})
		t.Cleanup(func() { comms[rank].Close() })
		if s.Slots < s.Peers {
			_, err = comms[rank].Tune(t.Context(), &costs)
		}
		return err
	})
	return comms
}

func openTransports(t *testing.T, peers []string, sharedMemory bool) (all []ring.Transport) {
	if !sharedMemory {
		net := ringtest.NewNet(ringtest.Options{})
		for _, peer := range peers {
			all = append(all, net.Transport(peer))
		}
		return all
	}

	addresses := make(map[string]string)
	resolve := func(peer string) (string, error) { return addresses[peer], nil }
	for _, peer := range peers {
		transport, err := shm.Listen(shm.Config{ID: peer, Run: "plan", Secret: []byte("a secret for this test, 32 bytes"), Resolve: resolve})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { transport.Close() })
		addresses[peer] = transport.Addr()
		all = append(all, transport)
	}
	return all
}

func onEach(t *testing.T, peers int, f func(rank int) error) {
	t.Helper()
	errs := make([]error, peers)
	var running sync.WaitGroup
	for rank := range peers {
		running.Go(func() { errs[rank] = f(rank) })
	}
	running.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}
