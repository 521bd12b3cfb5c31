package ranks

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// onEachRank is onEachServer for a script that waits for each of its requests.
func onEachRank(t *testing.T, script func(rank int, do func(r request, memory []byte) result)) {
	onEachServer(t, func(rank int, s *server) {
		script(rank, func(r request, memory []byte) result { return begin(t, s, r, memory)() })
	})
}

// begin starts a request, and returns the function that waits for its result.
func begin(t *testing.T, s *server, r request, memory []byte) func() result {
	e := &entry{request: &r, memory: memory, done: make(chan struct{})}
	run := s.schedule(t.Context(), e, new(wait))
	go func() { e.finish(run()) }()
	return func() result {
		<-e.done
		return e.result
	}
}

// onEachServer runs a script on three ranks whose ring has another order than they have.
func onEachServer(t *testing.T, script func(rank int, s *server)) {
	ids := []string{"a", "b", "c"}
	net := ringtest.NewNet(ringtest.Options{})

	var all sync.WaitGroup
	for position, rank := range []int{2, 0, 1} {
		all.Go(func() {
			ctx, self := t.Context(), ids[position]
			opened, err := ring.Open(ctx, ring.Config{Self: self, Peers: ids, Epoch: 1, Transport: net.Transport(self)})
			if err != nil {
				t.Error(err)
				return
			}
			comm := allreduce.New(opened, allreduce.Config{})
			t.Cleanup(func() { comm.Close() })

			w, err := newWorld(ctx, comm, membership.View{}, member{Rank: rank, Size: 3})
			if err != nil {
				t.Error(err)
				return
			}
			var p peer
			p.world.Store(w)

			script(rank, newServer(nil, nil, &p))
		})
	}
	all.Wait()
}

func TestRanksAreNotPositions(t *testing.T) {
	onEachRank(t, func(rank int, do func(request, []byte) result) {
		check := func(what string, res result, got, want []byte) {
			if res.err != nil || !bytes.Equal(got, want) {
				t.Errorf("rank %d, %s: %.20q, %v; want %.20q", rank, what, got, res.err, want)
			}
		}

		for _, size := range []int{1, inlineBytes, 3 * inlineBytes} {
			of := func(rank int) []byte { return bytes.Repeat([]byte{'0' + byte(rank)}, size+rank) }
			want := slices.Concat(of(0), of(1), of(2))
			memory := make([]byte, 24+len(want))
			check("gather", do(request{kind: kindGather, input: copy(memory, of(rank))}, memory), memory[24:], want)

			memory = of(rank)[:size]
			check("broadcast", do(request{kind: kindBroadcast, other: 1, input: size}, memory), memory, of(1)[:size])
		}

		own := byte(rank)
		memory := append(bytes.Repeat(binary.NativeEndian.AppendUint64(nil, 1), 6), own, 10+own, 20+own, 0, 0, 0)
		check("exchange", do(request{kind: kindExchange}, memory), memory[51:], []byte{10 * own, 10*own + 1, 10*own + 2})

		memory = []byte{own, 1, 10 + own, 2, 20 + own, 3}
		res := do(request{kind: kindReduceScatter, element: allreduce.Uint8, input: 6}, memory)
		check("reduce-scatter", res, memory[:res.length], []byte{30*own + 3, 3*own + 3})

		check("group", do(request{kind: kindGroup, tag: 1, input: 5}, []byte("[1,2]")), nil, nil)
		memory = []byte{own}
		switch rank {
		case 1:
			res := do(request{kind: kindReceive, group: 1, other: -1}, memory)
			check("receive", res, append(memory, byte(res.source)), []byte{2, 1})
		case 2:
			check("send", do(request{kind: kindSend, group: 1, other: 0, input: 1}, memory), nil, nil)
		}
	})
}

func TestMismatchLeavesTheRingUsable(t *testing.T) {
	onEachRank(t, func(rank int, do func(request, []byte) result) {
		text := []string{"barrier\na.py:1", "barrier\na.py:2", "all_gather\na.py:3"}[rank]
		const want = "rank 0 is at barrier at a.py:1, and rank 2 at all_gather at a.py:3"
		if res := do(request{kind: kindGather, text: text}, make([]byte, 24)); res.err == nil || !strings.Contains(res.err.Error(), want) {
			t.Errorf("rank %d: %v; want %s", rank, res.err, want)
		}

		x := []int32{int32(rank)}
		if res := do(request{kind: kindReduce, element: allreduce.Int32, input: 4}, allreduce.Of(x).Bytes()); res.err != nil || x[0] != 3 {
			t.Errorf("rank %d: the sum is %v, %v", rank, x, res.err)
		}
	})
}

// TestPieces has all pieces of two collectives in progress at once. The ranks disagree about the first, and have
// different numbers of pieces for it.
func TestPieces(t *testing.T) {
	const pieces, length = 20, 5000
	part := func(rank, index int) []byte { return bytes.Repeat([]byte{byte(rank*pieces + index)}, length) }

	onEachServer(t, func(rank int, s *server) {
		var refused, gathered []func() result
		for i := range 2 + rank {
			r := request{kind: kindReduceScatter, element: allreduce.Uint8, tag: int64(i), input: 3, text: "abc"[rank:]}
			refused = append(refused, begin(t, s, r, make([]byte, 3)))
		}
		var regions [pieces][3 * length]byte
		for i := range pieces {
			r := request{kind: kindAllGather, tag: int64(i), input: copy(regions[i][:], part(rank, i))}
			gathered = append(gathered, begin(t, s, r, regions[i][:]))
		}

		for i, await := range refused {
			if err := await().err; err == nil || !strings.Contains(err.Error(), "different collectives") {
				t.Errorf("rank %d, piece %d of the disputed collective: %v", rank, i, err)
			}
		}
		for i, await := range gathered {
			if err := await().err; err != nil || !bytes.Equal(regions[i][:], slices.Concat(part(0, i), part(1, i), part(2, i))) {
				t.Errorf("rank %d: piece %d is wrong; error: %v", rank, i, err)
			}
		}
	})
}

func FuzzCall(f *testing.F) {
	f.Add(call{offers: offersCodec, length: 16, text: "gather\na.py:1", data: make([]byte, 16)}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := parseCall(b)
		if err == nil && !bytes.Equal(c.encode(), b) {
			t.Errorf("%x is read as %+v", b, c)
		}
		_ = (&group{ranks: []int{0}}).checkBlocks([]call{c})
	})
}

func FuzzRollCall(f *testing.F) {
	f.Add([]byte(`{"Rank":1,"Size":2}`), []byte(`{"Size":2}`))
	f.Add([]byte(`{"Size":5,"Newcomer":true}`), []byte(`{"Rank":3,"Size":4,"Resizes":true}`))
	f.Fuzz(func(t *testing.T, a, b []byte) {
		members, positions, err := assignRanks([][]byte{a, b})
		if err == nil && (members[0].Rank != 0 || members[1].Rank != 1 || positions[0]+positions[1] != 1) {
			t.Errorf("members %v at %v", members, positions)
		}
	})
}
