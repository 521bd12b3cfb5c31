package crowd

import (
	"fmt"
	"io"
	"math/bits"
	"strconv"
	"time"

	"github.com/ringrun/ringrun/bench/chart"
	"github.com/ringrun/ringrun/ring"
)

// This file has what Play reports, as rows of a table and as a plot, and the formulas that give
// the same costs for more peers than can be simulated.

// A Cost is what peers pay for something.
type Cost struct {
	MS       float64 `json:"ms"`       // until all are done
	Messages float64 `json:"messages"` // that a peer sends, on average, but for those of links
	Most     int     `json:"most"`     // that one peer sends
	Calls    float64 `json:"calls"`    // connections that a peer opens, on average
	Linking  float64 `json:"linking"`  // messages that a peer sends to open links and to end them, on average
	Bytes    float64 `json:"bytes"`    // that a peer sends, on average
}

// ofLinks counts all messages as Linking.
func (c Cost) ofLinks() Cost {
	c.Linking, c.Messages, c.Most = c.Messages, 0, 0
	return c
}

// A Part is one of the things that an event consists of. Each begins when all peers are
// done with the one before.
type Part struct {
	Name string `json:"part"`
	Cost
}

// A Row is what an event costs a number of peers. Most is the sum of those of the parts.
type Row struct {
	Peers int    `json:"np"`
	Event string `json:"event"`
	Cost
	Played bool   `json:"played"` // else all but the view follows from the schedules
	Parts  []Part `json:"parts"`
}

func (r *Row) add(p Part) {
	r.Parts = append(r.Parts, p)
	r.MS += p.MS
	r.Messages += p.Messages
	r.Most += p.Most
	r.Calls += p.Calls
	r.Linking += p.Linking
	r.Bytes += p.Bytes
}

// Header writes the head of the table that Row.Write fills.
func Header(w io.Writer) {
	row := func(cells ...any) { fmt.Fprintf(w, "#%7s  %-10s %12s %10s %8s %12s %14s %12s\n", cells...) }
	row("peers", "event", "time", "messages", "most", "connections", "open and end", "bytes")
	row("", "", "(ms)", "(each)", "(one)", "(each)", "them (each)", "(each)")
}

// Write writes a line of the table, and if parts is set one more for each part.
func (r Row) Write(w io.Writer, parts bool) {
	line := func(peers, name string, c Cost) {
		fmt.Fprintf(w, " %8s %-10s %12.1f %10.1f %8d %12.1f %14.1f %12.0f\n", peers, name, c.MS, c.Messages, c.Most, c.Calls, c.Linking, c.Bytes)
	}
	mark := " "
	if !r.Played {
		mark = "*"
	}
	line(strconv.Itoa(r.Peers)+mark, r.Event, r.Cost)
	if parts {
		for _, p := range r.Parts {
			line("", "  "+p.Name, p.Cost)
		}
	}
}

// Plot draws the messages and the bytes of a peer over the number of peers, a line
// of each per event.
func Plot(file string, rows []Row) error {
	c := chart.Chart{Title: "What one peer sends", X: "peers", Y: "messages, and bytes (dashed)", LogX: true, LogY: true}
	for _, r := range rows {
		n := float64(r.Peers)
		c.Add(r.Event, chart.Point{X: n, Y: r.Messages}, strconv.Itoa(r.Peers))
		c.AddDashed(r.Event, chart.Point{X: n, Y: r.Bytes})
	}
	return c.Save(file)
}

// The formulas below follow the schedules of packages ring and allreduce. TestSchedule
// compares them with the simulation.

// few is the most peers that gather and broadcast round the ring, not over chords.
const few = 4

// gathered returns what a gather costs. Over chords it is an all-reduce with blobs for
// vectors, each behind a byte with its length.
func (l Links) gathered(size, blob int) (c Cost) {
	if size > few {
		return l.disseminated(size, 1+blob)
	}
	for range size - 1 {
		c.frame(blob)
		c.MS += ms(l.way(ring.HeaderBytes + blob))
	}
	return c
}

// disseminated returns what an all-reduce over chords costs. In each step a peer sends the
// vectors that the other one lacks; in the last they may be so few that it need not wait
// for those of the step before.
func (l Links) disseminated(size, vector int) (c Cost) {
	for _, stride := range strides(size) {
		vectors := min(stride, size-stride)
		c.frame(vectors * vector)
		if stride == 1 || vectors > stride/2 {
			c.MS += ms(l.way(ring.HeaderBytes + vectors*vector))
		}
	}
	return c
}

// strides returns how far the links lead that a peer dials.
func strides(size int) []int { return append([]int{1}, ring.Strides(size)...) }

func (c *Cost) frame(body int) {
	c.Messages++
	c.Most++
	c.Bytes += float64(ring.HeaderBytes + body)
}

// way returns how long a message takes.
func (l Links) way(bytes int) time.Duration {
	return l.Latency + time.Duration(float64(bytes)/l.Rate*1e9)
}

// opened returns what it costs to open a ring, where names have so many bytes: all links
// are opened at the same time.
func (l Links) opened(size, name int) Cost {
	links := len(strides(size))
	c := Cost{MS: 2 * ms(l.Latency), Messages: float64(links * len(handshake)), Most: links * len(handshake), Calls: float64(links)}
	for i, bytes := range handshake {
		if i == 0 {
			bytes += 2 * name
		}
		c.MS += ms(l.way(links * bytes))
		c.Bytes += float64(links * bytes)
	}
	return c
}

// passed returns what a broadcast costs: each peer greets the next, and all but the root
// get what that has to say, over as many hops as there are bits in how far away they are.
func (l Links) passed(size, bytes int) Cost {
	c := Cost{Most: 1 + len(strides(size))}
	if size <= few {
		c.Most, c.MS = 2, l.gathered(size, bytes).MS // as many steps
	}
	for away := range size {
		c.MS = max(c.MS, float64(bits.OnesCount(uint(away)))*ms(l.way(ring.HeaderBytes+bytes)))
	}
	senders := 1 - 1/float64(size)
	c.Messages = 1 + senders
	c.Bytes = ring.HeaderBytes + senders*float64(ring.HeaderBytes+bytes)
	return c
}

// ended returns what the end of a ring costs: a last frame on both ends of each link.
func ended(size, text int) (c Cost) {
	for range 2 * len(strides(size)) {
		c.frame(text)
	}
	return c
}
