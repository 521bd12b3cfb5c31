package allreduce_test

import (
	"bytes"
	"context"
	"fmt"
	"math/bits"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestGatherOverChords: everybody gets what each has given, none, short and longer than
// frames, started one behind the other.
func TestGatherOverChords(t *testing.T) {
	noLeaks(t)
	for _, n := range []int{3, 4, 5, 8, 9, 13, 16} {
		g := openChords(t, n, ringtest.Options{FrameBytes: 64, Window: 256, Lanes: 1 + n%2}, allreduce.Config{})
		blob := func(round, rank int) []byte { return bytes.Repeat([]byte{byte(rank + 1)}, (rank*round*37)%500) }
		g.must(func(ctx context.Context, c *allreduce.Comm) error {
			var works []*allreduce.Work
			var all [][][]byte
			for round := range 5 {
				w, blobs := c.StartGather(blob(round, c.Rank()))
				works, all = append(works, w), append(all, blobs)
			}
			for round, w := range works {
				if err := w.Wait(ctx); err != nil {
					return err
				}
				for rank, got := range all[round] {
					if want := blob(round, rank); !bytes.Equal(got, want) {
						return fmt.Errorf("rank %d of %d, round %d: %d bytes of rank %d, want %d", c.Rank(), n, round, len(got), rank, len(want))
					}
				}
			}
			return nil
		})
		g.close()
	}
}

// TestGatherFrames: a peer sends n-1 blobs and their lengths in log2(n) frames.
func TestGatherFrames(t *testing.T) {
	const length = 40
	for _, n := range []int{5, 6, 8, 13} {
		g := openChords(t, n, ringtest.Options{}, allreduce.Config{})
		g.must(gatherBytes(length))
		for rank, c := range g.comms {
			if s := c.Stats(); s.SentBodies != uint64((n-1)*(1+length)) || s.Frames != uint64(bits.Len(uint(n-1))) {
				t.Errorf("rank %d of %d: %+v, want %d blobs of %d bytes in %d frames", rank, n, s, n-1, length, bits.Len(uint(n-1)))
			}
		}
		g.close()
	}
}

// TestBroadcastOverChords: a small vector has reached all after as many hops as there are
// bits in how far away they are, from every root, and in frames that hold a part of it.
func TestBroadcastOverChords(t *testing.T) {
	const delay = 10 * time.Millisecond
	for _, n := range []int{5, 8, 13} {
		for root := range n {
			synctest.Test(t, func(t *testing.T) {
				g := openChords(t, n, ringtest.Options{Delay: delay, FrameBytes: 64, Window: 64 << 10}, allreduce.Config{})
				begin := time.Now()
				g.must(func(ctx context.Context, c *allreduce.Comm) error {
					x := make([]int32, 100)
					if c.Rank() == root {
						x[0], x[99] = 1, 2
					}
					if err := c.Broadcast(ctx, allreduce.Of(x), root); err != nil {
						return err
					}
					hops := bits.OnesCount(uint((c.Rank() - root + n) % n))
					if d := time.Since(begin); d != max(time.Duration(hops), 1)*delay { // all are greeted
						return fmt.Errorf("rank %d of %d: %v from rank %d, want %d hops of %v", c.Rank(), n, d, root, hops, delay)
					}
					if x[0] != 1 || x[99] != 2 {
						return fmt.Errorf("rank %d of %d: %v from rank %d", c.Rank(), n, x, root)
					}
					return nil
				})
				g.must(broadcastFrom(root, 0))
			})
		}
	}
}

// TestDisagreementsOverChords has one rank call something else than the others, where
// small things go over chords.
func TestDisagreementsOverChords(t *testing.T) {
	all := append(disagreements[:len(disagreements):len(disagreements)], []disagreement{
		{"roots", broadcastFrom(0, 9), broadcastFrom(1, 9), [2]string{"a broadcast of 9 float32 from rank 0", "a broadcast of 9 float32 from rank 1"}},
		{"broadcast and barrier", broadcastFrom(0, 9), func(ctx context.Context, c *allreduce.Comm) error { return c.Barrier(ctx) },
			[2]string{"a broadcast of 9 float32", "a barrier"}},
		{"broadcast and gather", broadcastFrom(2, 9), gatherBytes(3), [2]string{"a broadcast of 9 float32", "a gather"}},
		{"gather and broadcast", gatherBytes(3), broadcastFrom(2, 9), [2]string{"a gather", "a broadcast of 9 float32"}},
	}...)
	for i, tt := range all {
		for _, n := range few(8, 9, 3, 5) {
			for odd := range n {
				if n > 5 && (i+odd)%4 != 0 && !strings.Contains(tt.says[0]+tt.says[1], "broadcast") {
					continue // but for a broadcast, chords look the same from every rank
				}
				t.Run(fmt.Sprintf("%s/size=%d/odd=%d", tt.name, n, odd), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						g := openChords(t, n, ringtest.Options{FrameBytes: 16 << 10, Delay: time.Millisecond}, allreduce.Config{})
						disagree(g, odd, tt.most, tt.other, tt.says)
					})
				})
			}
		}
	}
}
