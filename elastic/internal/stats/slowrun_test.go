package stats

import (
	"fmt"
	"regexp"
	"testing"
	"time"
)

const milli = time.Millisecond

// A peerStep is how one peer spends a step. It waits for the rest.
type peerStep struct {
	pass, pause, apply time.Duration
	sent, rows         uint64
	Circumstances
}

// slowdownOf plays 20 s of steps in which each peer has one shard. in returns a peer's part of a step.
func slowdownOf(peers int, step time.Duration, in func(rank, number int) peerStep) Slowdown {
	s := Slowdown{Shard: 1, Codec: "raw", Transport: "auto", CanUseAutoCodec: true}
	for rank := range peers {
		var account Account
		var p peerStep
		totals := Totals{At: time.Unix(1000, 0)}
		for number := range int(20 * time.Second / step) {
			p = in(rank, number)
			totals.At = totals.At.Add(step)
			totals.Computing += p.pass + p.pause
			totals.Paused += p.pause
			totals.Applying += p.apply
			totals.Waiting += step - p.pass - p.pause - p.apply
			totals.Sent += p.sent
			totals.Rows += p.rows
			account.Add(totals, peers)
		}

		p.Rank = rank
		for i, word := range account.Words(p.Circumstances) {
			s.Extremes[i] = max(s.Extremes[i], word)
		}
		s.Peers = append(s.Peers, fmt.Sprint("p", rank))
		s.ShardTimes = append(s.ShardTimes, int64(p.pass))
	}
	return s
}

// alike returns the slowdown of four peers that all spend every step in the same way.
func alike(step time.Duration, p peerStep) Slowdown {
	return slowdownOf(4, step, func(int, int) peerStep { return p })
}

// onePeer is like alike, but p1 differs.
func onePeer(step time.Duration, others, p1 peerStep) Slowdown {
	return slowdownOf(4, step, func(rank, _ int) peerStep {
		if rank == 1 {
			return p1
		}
		return others
	})
}

// TestWarning checks that a slow run is told only the cause that was measured, and only remedies that it can use.
func TestWarning(t *testing.T) {
	remote := Circumstances{Remote: true}
	quick := peerStep{pass: 5 * milli, Circumstances: remote}
	line := alike(400*milli, peerStep{pass: 5 * milli, sent: 500e3, Circumstances: remote})
	line.Bandwidth = 2.5e6
	line.CanUseLocal = true
	host := alike(100*milli, peerStep{pass: 5 * milli, sent: 500e3})
	with := func(s Slowdown, change func(*Slowdown)) Slowdown {
		change(&s)
		return s
	}

	for name, tt := range map[string]struct {
		s          Slowdown
		want, wont string // patterns
	}{
		"a slow line":            {line, "20.0 times slower.* 400ms.* 395ms .*network.* 500 kB.*-local auto.*-codec auto", "batch"},
		"no local steps":         {with(line, func(s *Slowdown) { s.CanUseLocal = false }), "-codec auto", "-local"},
		"a codec in use":         {with(line, func(s *Slowdown) { s.Codec = "int8" }), "-local auto", "-codec"},
		"the median":             {with(line, func(s *Slowdown) { s.CanUseAutoCodec = false }), "-local auto", "-codec"},
		"an unmeasured line":     {with(line, func(s *Slowdown) { s.Bandwidth = 0 }), "network", "-codec|bit/s"},
		"a long and wide line":   {with(line, func(s *Slowdown) { s.Bandwidth = 1e9 }), "-local auto", "-codec"},
		"rows":                   {with(line, func(s *Slowdown) { s.Extremes[anyRows] = 1 }), "-local auto", "-codec"},
		"few bytes":              {alike(400*milli, peerStep{pass: 5 * milli, sent: 300, Circumstances: remote}), "300 bytes.*a larger batch", "kB|-local|-codec"},
		"one peer of a site":     {onePeer(400*milli, quick, peerStep{pass: 5 * milli, sent: 500e3}), "500 kB", " 0 kB"},
		"an emulated line":       {alike(400*milli, peerStep{pass: 5 * milli, Circumstances: Circumstances{Emulated: true}}), "-link emulates", "network|doctor"},
		"one host":               {host, "within their host.*a larger batch", "network|CPU|-local|-codec|-transport"},
		"one host, TCP, a codec": {with(host, func(s *Slowdown) { s.Transport, s.Codec = "tcp", "int8" }), "-transport auto.*-codec raw", "network"},
		"a crowded host":         {alike(100*milli, peerStep{pass: 5 * milli, Circumstances: Circumstances{Starved: 0.7, Crowded: true}}), "CPU.*Use fewer peers", "network"},
		"a busy host of several": {onePeer(100*milli, quick, peerStep{pass: 5 * milli, Circumstances: Circumstances{Starved: 0.9}}), "If no link is slow.* p1, which is busy", "Use fewer"},
		"a slow peer":            {onePeer(100*milli, quick, peerStep{pass: 95 * milli}), "90ms of that the other peers wait for p1 .*Without that peer", "network|-shares"},
		"sites on one host":      {with(host, func(s *Slowdown) { s.HasSets = true }), "a larger batch", "fewer peers"},
		"a slow site": {
			with(onePeer(100*milli, quick, peerStep{pass: 95 * milli}), func(s *Slowdown) { s.HasSets = true }), "more peers for its set", "Without",
		},
		"a slow peer, even shares": {
			with(onePeer(100*milli, quick, peerStep{pass: 95 * milli}), func(s *Slowdown) { s.FixedShares = true }), "-shares auto", "Without",
		},
	} {
		got := tt.s.Warning()
		if !tt.s.Complete() || !regexp.MustCompile(tt.want).MatchString(got) || regexp.MustCompile(tt.wont).MatchString(got) {
			t.Errorf("%s: %q, want %q without %q", name, got, tt.want, tt.wont)
		}
	}
}

// Work that a peer alone would have too is not blamed on the network.
func TestNoWarning(t *testing.T) {
	quick := peerStep{pass: 5 * milli, Circumstances: Circumstances{Remote: true}}
	for name, s := range map[string]Slowdown{
		"a long update":        alike(110*milli, peerStep{pass: 5 * milli, apply: 100 * milli, Circumstances: quick.Circumstances}),
		"one peer checkpoints": onePeer(110*milli, quick, peerStep{pass: 5 * milli, apply: 100 * milli}),
		"one peer evaluates":   onePeer(210*milli, quick, peerStep{pass: 5 * milli, pause: 200 * milli}),
		"speeds are not known": alike(110*milli, peerStep{Circumstances: quick.Circumstances}),
		"peers pause in turn": slowdownOf(4, 210*milli, func(rank, number int) peerStep {
			p := quick
			if number%4 == rank {
				p.pause = 200 * milli
			}
			return p
		}),
	} {
		if got := s.Warning(); got != "" {
			t.Errorf("%s: %q, want no warning", name, got)
		}
	}
}
