package ring

import (
	"math"
	"slices"
)

// The arithmetic of a ring, without I/O. The first part finds the fastest order of the peers from
// measured links, a travelling salesman problem. The second part, from Steps on, is the schedule of
// a ring all-reduce: which chunk a rank sends and receives at each step.

// A Way is the rate and the latency of the link from one peer to another.
type Way struct {
	Rate    float64 // bytes per second
	Latency float64 // seconds
}

// Order returns the ranks in the order that makes the fastest ring, rank 0 first. It maximizes the
// rate of the slowest link, and then minimizes the sum of the latencies. ways[i][j] leads from i to
// j. The order is optimal for up to twelve peers, and a heuristic for more.
//
// Measured rates are noisy, so all rates near or above that of the best ring's slowest link count as
// equal, and latency decides. Thus a ring uses slow lines, as between sites, as rarely as it can.
func Order(ways [][]Way) []int {
	best, now := pathCost(ways, fastest(ways)).slowest, pathCost(ways, identity(len(ways))).slowest
	enough := best / worthwhile
	if best >= worthwhile*now { // then the chosen order must be Better than the present one
		enough = max(enough, worthwhile*now)
	}
	even := make([][]Way, len(ways))
	for i := range ways {
		even[i] = slices.Clone(ways[i])
		for j := range even[i] {
			even[i][j].Rate = min(even[i][j].Rate, enough)
		}
	}
	return fastest(even)
}

const (
	worthwhile = 1.25  // factor by which an order must be faster to count as better
	leastGain  = 0.005 // seconds by which a lower total latency must be lower to count
)

// Better reports whether it is worth changing from order was to order is: the slowest link is
// clearly faster, or about as fast while the total latency is clearly lower.
func Better(ways [][]Way, is, was []int) bool {
	a, b := pathCost(ways, is), pathCost(ways, was)
	quicker := a.latency <= b.latency/worthwhile && a.latency <= b.latency-leastGain
	return a.slowest >= worthwhile*b.slowest || quicker && a.slowest >= b.slowest/worthwhile
}

// fastest is Order without the tolerance for noise.
func fastest(ways [][]Way) []int {
	n := len(ways)
	if n < 3 {
		return identity(n)
	}
	if n <= exactOrder {
		slowest := tour(ways, func(i, j int) float64 { return -ways[i][j].Rate }, math.Max, math.Inf(-1))
		least := -pathCost(ways, slowest).slowest
		return tour(ways, func(i, j int) float64 {
			if -ways[i][j].Rate > least {
				return math.Inf(1)
			}
			return ways[i][j].Latency
		}, func(a, b float64) float64 { return a + b }, 0)
	}
	return improve(ways, nearest(ways))
}

// exactOrder is the most peers for which the optimum is computed, in n²·2ⁿ steps.
const exactOrder = 12

func identity(n int) []int {
	order := make([]int, n)
	for i := range order {
		order[i] = i
	}
	return order
}

// A cost rates a ring by its slowest link and its total latency; less is better.
type cost struct{ slowest, latency float64 }

func (c cost) less(d cost) bool {
	return c.slowest > d.slowest || c.slowest == d.slowest && c.latency < d.latency
}

// pathCost returns the rate of the slowest link and the sum of the latencies.
func pathCost(ways [][]Way, order []int) cost {
	c := cost{slowest: math.Inf(1)}
	for i, from := range order {
		w := ways[from][order[(i+1)%len(order)]]
		c.slowest, c.latency = min(c.slowest, w.Rate), c.latency+w.Latency
	}
	return c
}

// tour returns the shortest cycle from 0 through all peers. join combines the lengths of its
// links, and nothing is the identity of join (Held and Karp, "A dynamic programming approach to
// sequencing problems", 1962).
func tour(ways [][]Way, length func(i, j int) float64, join func(a, b float64) float64, nothing float64) []int {
	n := len(ways)
	best := make([][]float64, 1<<n) // best[set][last]: the shortest path from 0 through set that ends at last
	from := make([][]int, 1<<n)
	for set := 1; set < 1<<n; set += 2 {
		best[set], from[set] = make([]float64, n), make([]int, n)
		for last := range n {
			best[set][last] = math.Inf(1)
			if set == 1 && last == 0 {
				best[set][last] = nothing
			}
			if last == 0 || set&(1<<last) == 0 {
				continue
			}
			before := set &^ (1 << last)
			for prev := range n {
				if before&(1<<prev) == 0 {
					continue
				}
				if l := join(best[before][prev], length(prev, last)); l < best[set][last] {
					best[set][last], from[set][last] = l, prev
				}
			}
		}
	}
	all, end, least := 1<<n-1, 1, math.Inf(1)
	for last := 1; last < n; last++ {
		if l := join(best[all][last], length(last, 0)); l < least {
			end, least = last, l
		}
	}
	var order []int
	for set, at := all, end; set > 1; {
		order = append(order, at)
		set, at = set&^(1<<at), from[set][at]
	}
	order = append(order, 0)
	slices.Reverse(order)
	return order
}

// nearest builds an order greedily: from each peer it takes the best link to an unvisited one.
func nearest(ways [][]Way) []int {
	order, left := []int{0}, identity(len(ways))[1:]
	for len(left) > 0 {
		at := ways[order[len(order)-1]]
		best := 0
		for i, p := range left {
			if (cost{at[p].Rate, at[p].Latency}).less(cost{at[left[best]].Rate, at[left[best]].Latency}) {
				best = i
			}
		}
		order = append(order, left[best])
		left = slices.Delete(left, best, best+1)
	}
	return order
}

// improve is a local search: it reverses a range (2-opt) or moves one peer while that lowers the cost.
func improve(ways [][]Way, order []int) []int {
	now := pathCost(ways, order)
	for better := true; better; {
		better = false
		for i := 1; i < len(order); i++ {
			for j := i + 1; j <= len(order); j++ {
				turned := slices.Clone(order)
				slices.Reverse(turned[i:j])
				moved := slices.Insert(slices.Delete(slices.Clone(order), i, i+1), j-1, order[i])
				for _, o := range [][]int{turned, moved} {
					if c := pathCost(ways, o); c.less(now) {
						order, now, better = o, c, true
					}
				}
			}
		}
	}
	return order
}

// Reduce-scatter and all-gather are one schedule of 2(size-1) steps: the chunk
// received at step s is the one sent at step s+1. In the first size-1 steps a
// received chunk is merged, in the others it is copied. Chunk c is thus summed in
// a fixed order of ranks, c+1, c+2, …, c (mod size), and is complete at rank c,
// its owner; the others copy the owner's bits.
//
// Each rank sends and receives 2(size-1)/size of the vector, which is optimal
// (Patarasuk and Yuan, "Bandwidth optimal all-reduce algorithms for clusters of
// workstations", 2009).

// Steps returns the number of steps of an all-reduce.
func Steps(size int) int { return 2 * (size - 1) }

// Reduces reports whether the chunk received at step s is merged, not copied.
func Reduces(size, s int) bool { return s < size-1 }

// SendChunk returns the chunk that rank sends to the next peer at step s.
func SendChunk(rank, size, s int) int {
	if s == 0 {
		return mod(rank-1, size)
	}
	return RecvChunk(rank, size, s-1)
}

// RecvChunk returns the chunk that rank receives from the previous peer at step s.
func RecvChunk(rank, size, s int) int { return mod(rank-2-s, size) }

// Chunk returns the bounds of chunk i when n elements are cut into size chunks:
// the first n%size chunks are one element longer.
func Chunk(n, size, i int) (lo, hi int) {
	q, r := n/size, n%size
	lo = i*q + min(i, r)
	hi = lo + q
	if i < r {
		hi++
	}
	return lo, hi
}

func mod(a, n int) int { return (a%n + n) % n }
