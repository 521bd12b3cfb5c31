package elastic

import (
	"bytes"
	"testing"

	"github.com/ringrun/ringrun/elastic/internal/sampler"
)

// FuzzReports: a report that is read is written as the same bytes.
//
// Promise: hostile traffic.
func FuzzReports(f *testing.F) {
	f.Add(report{Steps: 3, State: 1 << 63}.encode())
	f.Add(report{Out: true, Leaving: true, KnowsLater: true}.encode())
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		all, err := parseReports([][]byte{report{}.encode(), b})
		if err != nil {
			return
		}
		if got := all[1].encode(); !bytes.Equal(got, b) {
			t.Fatalf("%x was read as %+v", b, all[1])
		}
		all.differ()
		all.knowsLater()
	})
}

// FuzzStatuses: whatever a peer says about itself, the others find a plan or an
// error, and every position of the batch is dealt once.
//
// Promise: hostile traffic.
func FuzzStatuses(f *testing.F) {
	cut := func(s status) (statusHeader, [sections][]byte) {
		h, long, err := s.split()
		if err != nil {
			f.Fatal(err)
		}
		return h, long
	}
	own, long := cut(status{Steps: 3, HasState: true, WasShared: true})
	for _, s := range []status{
		{Steps: 3, HasState: true, HasGradient: true, Positions: []int{1, 2}},
		{Steps: 4, Sum: 1, WasShared: true, Hashes: []stepHashes{{}}, resumeInfo: resumeInfo{Clash: "x"}},
		{Positions: []int{9, 1, 1 << 40}, mustMatch: mustMatch{Digest: []byte("x")}},
	} {
		h, parts := cut(s)
		f.Add(h.encode(), sectionsToSend(sendersOf([]statusHeader{own, h}), 1, parts))
	}
	f.Fuzz(func(t *testing.T, b, told []byte) {
		heads, err := parseHeaders([]string{"a", "b"}, [][]byte{own.encode(), b})
		if err != nil {
			return
		}
		who := sendersOf(heads)
		all, err := assemble(heads, 0, long, who, [][]byte{sectionsToSend(who, 0, long), told})
		if err != nil {
			return
		}
		p, err := decide(all)
		if err != nil {
			t.Fatalf("%x: %v, though a veteran is there", b, err)
		}
		diverged(all, p.Source, all[0].Hashes, "")
		checkSamples(all)
		s := new(sampler.Sampler)
		if err := s.Begin(sampler.Samples{Count: 8, Batch: 4, Shard: 2}); err != nil {
			t.Fatal(err)
		}
		if s.Reassign(p.samplerPeers(all), 0, false); s.Next.Assigned && len(s.Next.Parts) != 2 {
			t.Fatalf("%x: parts %v", b, s.Next.Parts)
		}
	})
}
