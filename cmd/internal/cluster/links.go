package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
)

// A Link is the path from one host to another, as ringrun doctor measures it: with one TCP connection, without encryption.
type Link struct {
	From string `json:"from"`
	To   string `json:"to"`
	// Bandwidth is the payload in bytes a second.
	Bandwidth float64       `json:"bandwidth"`
	RTT       time.Duration `json:"rtt_ns"`
}

// Links are the measured links between some hosts. Each direction is one.
type Links []Link

// Slowest returns the link with the least bandwidth, or the zero Link if there is none.
func (all Links) Slowest() Link {
	if len(all) == 0 {
		return Link{}
	}
	return slices.MinFunc(all, func(a, b Link) int { return cmp.Compare(a.Bandwidth, b.Bandwidth) })
}

// hopWork is the processor time for a message, which adds to the measured latency.
const hopWork = 20 * time.Microsecond

// Limit returns the least bandwidth and the greatest latency: a ring is as fast as its slowest link.
func (all Links) Limit() plan.Link {
	limit := plan.Link{Bandwidth: all.Slowest().Bandwidth}
	for _, l := range all {
		limit.Latency = max(limit.Latency, l.RTT/2+hopWork)
	}
	return limit
}

// Describe names the slowest link, and the host that is to blame if there is one. The result continues the words
// "the slowest link".
func (all Links) Describe() string {
	slowest := all.Slowest()
	text := fmt.Sprintf("is from %s to %s, and carries %s", slowest.From, slowest.To, FormatRate(slowest.Bandwidth))

	// If the rest is fast without either end, then only the path between these two is slow.
	withoutFrom, withoutTo := all.fasterWithout(slowest.From), all.fasterWithout(slowest.To)
	const blame = "%s; host %s has a slow link, since the other hosts reach each other with %s or more"
	switch {
	case withoutFrom > 0 && withoutTo == 0:
		return fmt.Sprintf(blame, text, slowest.From, FormatRate(withoutFrom))
	case withoutTo > 0 && withoutFrom == 0:
		return fmt.Sprintf(blame, text, slowest.To, FormatRate(withoutTo))
	}
	return text
}

// clearlyFaster is a ratio of two bandwidths that the noise of their measurements does not explain.
const clearlyFaster = 1.5

// fasterWithout returns the least bandwidth among the other hosts if that is clearly more than with this one, and else 0.
func (all Links) fasterWithout(host string) float64 {
	others := slices.DeleteFunc(slices.Clone(all), func(l Link) bool { return l.From == host || l.To == host })
	if least := others.Slowest().Bandwidth; least >= clearlyFaster*all.Slowest().Bandwidth {
		return least
	}
	return 0
}

// FormatRate formats bytes per second in the unit of networks, such as "940 Mbit/s".
func FormatRate(bytes float64) string {
	switch bits := 8 * bytes; {
	case bits >= 1e9:
		return fmt.Sprintf("%.1f Gbit/s", bits/1e9)
	case bits >= 1e7:
		return fmt.Sprintf("%.0f Mbit/s", bits/1e6)
	default:
		return fmt.Sprintf("%.2g Mbit/s", bits/1e6)
	}
}
