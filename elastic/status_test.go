package elastic

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// tell lets peers exchange their statuses, and returns what the one of a rank learns and
// the bytes that travelled.
func tell(tb testing.TB, rank int, peers []status) (all []status, bytes int) {
	tb.Helper()
	var ids []string
	var heads [][]byte
	var long [][sections][]byte
	for _, s := range peers {
		h, own, err := s.split()
		if err != nil {
			tb.Fatal(err)
		}
		ids, heads, long = append(ids, s.ID), append(heads, h.encode()), append(long, own)
		bytes += len(heads[len(heads)-1])
	}
	parsed, err := parseHeaders(ids, heads)
	if err != nil {
		tb.Fatal(err)
	}
	told := sendersOf(parsed)
	said := make([][]byte, len(peers))
	for r := range said {
		said[r] = sectionsToSend(told, r, long[r])
		bytes += len(said[r])
	}
	if all, err = assemble(parsed, rank, long[rank], told, said); err != nil {
		tb.Fatal(err)
	}
	return all, bytes
}

// All peers learn the status of each, whoever has what alike.
func TestStatusesTravel(t *testing.T) {
	t.Parallel()
	model := mustMatch{Digest: []byte("a model"), Samples: someSamples, Shares: "auto"}
	trail := []stepHashes{{Step: 6, Reduced: []uint64{1, 2}}, {Step: 7, State: []uint64{3}}}
	peers := []status{
		{ID: "a", Steps: 7, Sum: 1 << 63, Bytes: 5, HasState: true, WasShared: true, HasGradient: true, AssignedTo: 3, Call: 1, Positions: []int{4, 5, 6, 1, 2, 9}, mustMatch: model, Hashes: trail},
		{ID: "b", Steps: 7, Sum: 1 << 63, Bytes: 5, HasState: true, WasShared: true, Stopped: true, mustMatch: model, Hashes: trail[1:], resumeInfo: resumeInfo{Clash: "what"}},
		{ID: "c", ViaRing: true, mustMatch: mustMatch{Digest: []byte("another"), Samples: someSamples, Shares: "2,1"}},
		{ID: "d", mustMatch: mustMatch{Digest: []byte("another"), Samples: someSamples, Shares: "2,1"}, resumeInfo: resumeInfo{Begun: "then", Named: "so", Taken: "by", Refused: "for"}},
	}
	for rank := range peers {
		if got, _ := tell(t, rank, peers); !reflect.DeepEqual(got, peers) {
			t.Errorf("rank %d learns %+v, want %+v", rank, got, peers)
		}
	}
}

// What all peers have alike does not travel, and what many do travels once.
func TestStatusesAreSmall(t *testing.T) {
	t.Parallel()
	const most = 64 // bytes of one
	peers := manyPeers(100)
	if _, bytes := tell(t, 0, peers); bytes > 100*most {
		t.Errorf("%d bytes for 100 peers, want at most %d for each", bytes, most)
	}
	for r := range peers[:40] {
		peers[r].Digest = make([]byte, 100<<10)
	}
	if _, bytes := tell(t, 0, peers); bytes > 100*most+200<<10 {
		t.Errorf("%d bytes, though there are only two models", bytes)
	}
}

// manyPeers are in the middle of a step.
func manyPeers(n int) []status {
	digest := make([]byte, 1<<10)
	var trail []stepHashes
	for step := range uint64(maxHistory) {
		trail = append(trail, stepHashes{Step: step, Reduced: make([]uint64, 16)})
	}
	peers := make([]status, n)
	for r := range peers {
		peers[r] = status{
			ID: fmt.Sprint("p", r), Steps: 1000, Sum: 1 << 60, Bytes: 1 << 30, HasState: true, WasShared: true, HasGradient: true, AssignedTo: n,
			Positions: []int{4 * r, 4*r + 1, 4*r + 2, 4*r + 3}, mustMatch: mustMatch{Digest: digest, Samples: someSamples, Shares: "auto"}, Hashes: trail,
		}
	}
	return peers
}

// BenchmarkPlan is what a peer computes from the statuses of all: from one size to the
// other, ns/peer stay the same.
func BenchmarkPlan(b *testing.B) {
	for _, n := range []int{64, 1000} {
		for _, differ := range []int{0, 2} {
			b.Run(fmt.Sprintf("peers=%d/differ=%d", n, differ), func(b *testing.B) {
				peers := manyPeers(n)
				for r := range peers[:differ] {
					peers[r].Sum++
					peers[r].Hashes = []stepHashes{{Step: maxHistory - 1, Reduced: []uint64{uint64(r) + 1}}}
				}
				blobs, ids, long := make([][]byte, n), make([]string, n), make([][sections][]byte, n)
				for r, s := range peers {
					h, own, err := s.split()
					if err != nil {
						b.Fatal(err)
					}
					blobs[r], ids[r], long[r] = h.encode(), s.ID, own
				}
				for b.Loop() {
					heads, err := parseHeaders(ids, blobs)
					if err != nil {
						b.Fatal(err)
					}
					told := sendersOf(heads)
					said := make([][]byte, n)
					for _, t := range told {
						if said[t.rank] == nil {
							said[t.rank] = sectionsToSend(told, t.rank, long[t.rank])
						}
					}
					all, err := assemble(heads, n-1, long[n-1], told, said)
					if err != nil {
						b.Fatal(err)
					}
					p, err := decide(ofLatestTraining(all))
					if err != nil || checkSamples(all) != nil || (diverged(all, p.Source, nil, "") != nil) != (differ > 0) {
						b.Fatal(err, differ)
					}
					p.samplerPeers(all)
				}
				b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/float64(n), "ns/peer")
			})
		}
	}
}

func TestDecide(t *testing.T) {
	v := func(steps, sum uint64) status {
		return status{Steps: steps, Sum: sum, HasState: true, HasGradient: true}
	}
	n := func(steps, sum uint64) status { return status{Steps: steps, Sum: sum} }
	guest := func(s status) status {
		s.guest, s.Verified = true, true
		return s
	}
	for _, tt := range []struct {
		name   string
		all    []status
		source int
		needs  []bool
		hold   []bool
	}{
		{"all equal", []status{v(5, 1), v(5, 1)}, 0, []bool{false, false}, []bool{true, true}},
		{"first start, different weights", []status{v(0, 1), v(0, 2), v(0, 2)}, 0, []bool{false, true, true}, []bool{true, false, false}},
		{"two that differ: the lower rank", []status{v(3, 1), v(3, 2)}, 0, []bool{false, true}, []bool{true, false}},
		{"a newcomer", []status{v(5, 1), n(0, 9)}, 0, []bool{false, true}, []bool{true, false}},
		{"a newcomer at rank 0 with more steps is no source", []status{n(9, 9), v(5, 1)}, 1, []bool{true, false}, []bool{false, true}},
		{"one committed, two did not", []status{v(5, 1), v(6, 2), v(5, 1)}, 1, []bool{true, false, true}, []bool{false, true, false}},
		{"a rejoined peer's gradient does not count", []status{v(5, 1), {Steps: 5, Sum: 1, HasGradient: true}}, 0, []bool{false, false}, []bool{true, false}},
		{"one is in the next call of Shards", []status{v(5, 1), v(5, 1), {Steps: 5, Sum: 2, Call: 1, HasState: true}}, 2, []bool{true, true, false}, []bool{false, false, false}},
		{"a rejoined peer is in Save", []status{v(5, 1), {Steps: 5, Sum: 2, Saving: true}}, 1, []bool{true, false}, []bool{false, false}},
		{"a rejoined peer is in an earlier Save", []status{v(5, 1), {Steps: 4, Sum: 2, Saving: true}}, 0, []bool{false, true}, []bool{true, false}},
		{"the owner against a majority of guests", []status{guest(v(5, 1)), guest(v(5, 1)), v(5, 3)}, 2, []bool{true, true, false}, []bool{false, false, true}},
		{"a guest has committed, the owner has not", []status{v(5, 1), guest(v(6, 2))}, 1, []bool{true, false}, []bool{false, true}},
		{"divergence: the majority", []status{v(5, 3), v(5, 1), v(5, 1)}, 1, []bool{true, false, false}, []bool{false, true, true}},
	} {
		p, err := decide(tt.all)
		if err != nil || p.Source != tt.source || !slices.Equal(p.Needs, tt.needs) || !slices.Equal(p.KeepsGradient, tt.hold) {
			t.Errorf("%s: source %d needs %v hold %v (%v); want %d %v %v", tt.name, p.Source, p.Needs, p.KeepsGradient, err, tt.source, tt.needs, tt.hold)
		}
	}
	if _, err := decide([]status{{ID: "late-1"}}); err == nil || !strings.Contains(err.Error(), "late-1") {
		t.Errorf("without a veteran: %v, want an error that names late-1", err)
	}
}

// The founder leaves during the first transfer, when only the peer of the higher rank has received its state. The other
// still has its own initial weights, which is not a divergence.
func TestInterruptedFirstTransfer(t *testing.T) {
	all := []status{
		{ID: "p1", Sum: 1, HasState: true},
		{ID: "p2", Sum: 7, HasState: true, WasShared: true},
	}
	p, err := decide(all)
	if err != nil || p.Source != 1 || !p.Needs[0] {
		t.Errorf("plan %+v, error %v; want p1 to get the state of p2", p, err)
	}
	if e := diverged(all, p.Source, nil, ""); e != nil {
		t.Error(e)
	}
}
