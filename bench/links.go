package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/ring"
)

// This file has the jobs that measure links, not collectives: Matrix for "ringbench matrix", and
// Meeting for "ringbench nat".

// A Matrix measures the links between all pairs of peers, one after the other.
type Matrix struct{}

// A MatrixResult holds the bandwidth and latency between all pairs of ranks, and the order of
// ranks that would give the fastest ring.
type MatrixResult struct {
	Size    int         `json:"np"`
	MBps    [][]float64 `json:"MBps"`       // both ways at once
	Latency [][]float64 `json:"latency_us"` // of an exchange of four bytes
	Slowest float64     `json:"slowest_MBps"`
	Order   []int       `json:"order"`
	Best    float64     `json:"order_slowest_MBps"`
}

// Run executes this peer's part of the measurement; see Job.Run.
func (Matrix) Run(ctx context.Context, c Comm, report func(Result), progress func(string)) error {
	var all []int
	for rank := range c.Size() {
		all = append(all, rank)
	}
	if c.Rank() == 0 {
		progress("measuring links")
	}
	ways, err := c.Ways(ctx, all)
	if err != nil || c.Rank() != 0 {
		return err
	}
	r := MatrixResult{Size: c.Size(), Order: ring.Order(ways)}
	for _, row := range ways {
		var rates, delays []float64
		for _, w := range row {
			rates, delays = append(rates, w.Rate/1e6), append(delays, w.Latency*1e6)
		}
		r.MBps, r.Latency = append(r.MBps, rates), append(r.Latency, delays)
	}
	r.Slowest, r.Best = slowest(r.MBps, all), slowest(r.MBps, r.Order)
	report(Result{Matrix: &r})
	return nil
}

// slowest returns the rate of the slowest link of a ring, 0 if there is none.
func slowest(rates [][]float64, order []int) float64 {
	if len(order) < 2 {
		return 0
	}
	least := math.Inf(1)
	for i, from := range order {
		least = min(least, rates[from][order[(i+1)%len(order)]])
	}
	return least
}

// Write writes the tables.
func (r MatrixResult) Write(w io.Writer) {
	r.table(w, "# MB/s each way, both at once", r.MBps)
	r.table(w, "# us for an exchange of 4 bytes", r.Latency)
	if r.Size > 1 {
		fmt.Fprintf(w, "# slowest link of the ring: %s MB/s; in the order %v: %s MB/s\n", formatNumber(r.Slowest), r.Order, formatNumber(r.Best))
	}
}

func (r MatrixResult) table(w io.Writer, head string, cells [][]float64) {
	fmt.Fprintf(w, "%s\n#%6s", head, "rank")
	for to := range cells {
		fmt.Fprintf(w, " %8d", to)
	}
	fmt.Fprintln(w)
	for from, row := range cells {
		fmt.Fprintf(w, " %6d", from)
		for to, x := range row {
			cell := "-"
			if to != from {
				cell = formatNumber(x)
			}
			fmt.Fprintf(w, " %8s", cell)
		}
		fmt.Fprintln(w)
	}
}

// A Meeting measures the route between two peers that may be behind NATs. It runs empty steps until the two
// have a direct link, or a relayed one after Patience, and then measures its bandwidth and latency.
type Meeting struct {
	Between  [2]int        // the two peers, by their indices in the Launch
	Patience time.Duration // how long to wait for a relayed link to be replaced by a direct one
}

// A MeetingResult describes the route between two peers.
type MeetingResult struct {
	By      string  `json:"by"`  // shm, tcp, rtc, or member (relayed by another peer)
	Why     string  `json:"why"` // why no better route is used
	Seconds float64 `json:"seconds"`
	MBps    float64 `json:"MBps"` // both ways at once
	Latency float64 `json:"latency_us"`
}

// checkEvery is how often a Meeting checks the route.
const checkEvery = 50 * time.Millisecond

// A peerCard is the routing status that each peer sends to all others in each step of a Meeting.
type peerCard struct {
	ID     string
	Routes []elastic.StatusRoute
	Late   bool // Patience has run out
}

// Run executes this peer's part of the Meeting. All peers must call it; rank 0 reports.
func (m Meeting) Run(ctx context.Context, g *elastic.Group, peers int, report func(Result)) error {
	g.SetState(stateless{})
	begun := time.Now()
	for {
		var met *MeetingResult
		_, err := g.Commit(ctx, func(c *allreduce.Comm, _ elastic.Weights) (err error) {
			met = nil
			if c.Size() == peers {
				met, err = m.ask(ctx, c, g, begun)
			}
			return err
		}, func() error { return nil })
		if err != nil {
			return err
		}
		if met != nil {
			if g.Rank() == 0 {
				report(Result{Meeting: met})
			}
			return nil
		}
		time.Sleep(checkEvery)
	}
}

// ask all-gathers the peers' cards and measures the route. It returns nil while a better route may still appear.
func (m Meeting) ask(ctx context.Context, c *allreduce.Comm, g *elastic.Group, begun time.Time) (*MeetingResult, error) {
	mine, err := json.Marshal(peerCard{os.Getenv("RINGRUN_ID"), elastic.Routes(g), time.Since(begun) > m.Patience})
	if err != nil {
		return nil, err
	}
	all, err := c.Gather(ctx, mine)
	if err != nil {
		return nil, err
	}
	cards := make([]peerCard, len(all))
	for i, b := range all {
		if err := json.Unmarshal(b, &cards[i]); err != nil {
			return nil, fmt.Errorf("bench: the card of rank %d: %w", i, err)
		}
	}
	route, ranks, ok := m.route(cards)
	if !ok || route.By == "member" && !cards[0].Late {
		return nil, nil
	}
	took := time.Since(begun)
	ways, err := c.Ways(ctx, ranks[:])
	if err != nil {
		return nil, err
	}
	rate, err := pairRate(ctx, c, ranks[:])
	if err != nil {
		return nil, err
	}
	return &MeetingResult{route.By, route.Why, took.Seconds(), rate / 1e6, ways[0][1].Latency * 1e6}, nil
}

const (
	firstProbeBytes = 256 << 10   // bytes of the first vector
	maxProbeBytes   = 64 << 20    // bytes of the largest
	probeTime       = time.Second // long enough to saturate a link
)

// pairRate returns the bandwidth between two ranks, in bytes per second in each direction. All
// peers must call it, and get the same result.
func pairRate(ctx context.Context, c *allreduce.Comm, ranks []int) (float64, error) {
	rate := []float64{0}
	pair, err := c.Group(ctx, ranks)
	if err == nil {
		rate[0], err = measureRate(ctx, pair)
		pair.Close()
	} else if errors.Is(err, allreduce.ErrNotMember) {
		err = nil
	}
	if err != nil {
		return 0, err
	}
	err = c.AllReduce(ctx, allreduce.Of(rate), allreduce.Max)
	return rate[0], err
}

// measureRate all-reduces growing vectors until one takes probeTime, and returns its rate.
// In an all-reduce between two peers, each sends one vector's worth of bytes.
func measureRate(ctx context.Context, pair *allreduce.Comm) (float64, error) {
	for bytes := firstProbeBytes; ; bytes *= 4 {
		x := make([]float32, bytes/4)
		for i := range x {
			x[i] = rand.Float32() - 0.5 // a tunnel would compress zeros, unless the link is encrypted
		}
		if err := pair.Barrier(ctx); err != nil {
			return 0, err
		}

		begun := time.Now()
		if err := pair.AllReduce(ctx, allreduce.Of(x), allreduce.Sum); err != nil {
			return 0, err
		}
		took := time.Since(begun)
		enough := []int32{0}
		if took >= probeTime || bytes >= maxProbeBytes {
			enough[0] = 1
		}
		if err := pair.Broadcast(ctx, allreduce.Of(enough), 0); err != nil {
			return 0, err
		}
		if enough[0] == 1 {
			return float64(bytes) / took.Seconds(), nil
		}
	}
}

// route returns the route between the peers of m.Between, and their ranks.
func (m Meeting) route(cards []peerCard) (r elastic.StatusRoute, ranks [2]int, ok bool) {
	for i, number := range m.Between {
		name := peerName(number, len(cards)) + "-"
		ranks[i] = slices.IndexFunc(cards, func(c peerCard) bool { return strings.HasPrefix(c.ID, name) })
		if ranks[i] < 0 {
			return r, ranks, false
		}
	}
	for i, end := range ranks {
		other := cards[ranks[1-i]].ID
		for _, r := range cards[end].Routes {
			if r.Peer == other && !r.From { // the dialing end has more detail
				return r, ranks, true
			}
		}
	}
	return r, ranks, false
}
