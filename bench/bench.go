// Package bench has the benchmarks that cmd/ringbench runs. Launch starts peers on this machine, each of which
// calls Serve; together they run a Job: a Sweep, which times the all-reduce over
// a list of sizes, or a Training, which emulates data-parallel training of a
// known model. Both report Results: lines for tables and JSON, points for plots.
//
// Bandwidth is counted as nccl-tests do: algbw is bytes per second of the
// vector, busbw is that times 2(n-1)/n, what each peer sends and receives, so
// that numbers of different sizes compare.
//
// Durations are taken from the monotonic clock of rank 0, operations one behind
// the other without a barrier between. A time is the median of all operations
// of all rounds; beside it stands the range of the rounds' medians.
package bench

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/bench/machine"
	"github.com/ringrun/ringrun/ring"
)

// Comm is the communicator that is measured: an *allreduce.Comm, or in tests one with a fault.
type Comm interface {
	Rank() int
	Size() int
	AllReduce(ctx context.Context, x allreduce.Vector, op allreduce.Op) error
	Start(x allreduce.Vector, op allreduce.Op) *allreduce.Work
	Gather(ctx context.Context, mine []byte) ([][]byte, error)
	ReduceScatter(ctx context.Context, x allreduce.Vector, op allreduce.Op, parts []int) error
	AllGather(ctx context.Context, x allreduce.Vector, parts []int) error
	Broadcast(ctx context.Context, x allreduce.Vector, root int) error
	AllToAll(ctx context.Context, dst, src []allreduce.Vector) error
	AllReduceBy(ctx context.Context, a allreduce.Algorithm, x allreduce.Vector, op allreduce.Op) error
	AllReduceAll(ctx context.Context, xs []allreduce.Vector, op allreduce.Op) error
	Reduce(ctx context.Context, x allreduce.Vector, op allreduce.Op, root int) error
	Scatter(ctx context.Context, x allreduce.Vector, parts []int, root int) error
	GatherTo(ctx context.Context, x allreduce.Vector, parts []int, root int) error
	StartSend(x allreduce.Vector, to int) *allreduce.Work
	StartRecv(x allreduce.Vector, from int) *allreduce.Work
	Barrier(ctx context.Context) error
	Algorithms() []allreduce.Algorithm
	Choice(x allreduce.Vector) allreduce.Algorithm
	Ways(ctx context.Context, among []int) ([][]ring.Way, error)
}

// A Job is one measurement, alike on all peers. Exactly one field is set.
type Job struct {
	Sweep    *Sweep    `json:"sweep,omitempty"`
	Training *Training `json:"training,omitempty"`

	Perceptron *Perceptron `json:"perceptron,omitempty"` // needs a group: see Serve
	Meeting    *Meeting    `json:"meeting,omitempty"`    // likewise
	Contest    *Contest    `json:"contest,omitempty"`
	Matrix     *Matrix     `json:"matrix,omitempty"`
}

// Run takes part in the job. On rank 0 it calls report for each result and
// says, through progress, what it is doing.
func (j Job) Run(ctx context.Context, c Comm, report func(Result), progress func(string)) error {
	switch {
	case j.Sweep != nil:
		return j.Sweep.Run(ctx, c, report, progress)
	case j.Training != nil:
		return j.Training.Run(ctx, c, report, progress)
	case j.Contest != nil:
		return j.Contest.Run(ctx, c, report, progress)
	case j.Matrix != nil:
		return j.Matrix.Run(ctx, c, report, progress)
	}
	return fmt.Errorf("bench: a job without content")
}

// A Result is one line of what was measured: exactly one field is set.
type Result struct {
	Size *SizeResult `json:"size,omitempty"`
	Step *StepResult `json:"step,omitempty"`

	Train   *TrainResult   `json:"train,omitempty"`
	Contest *ContestResult `json:"contest,omitempty"`
	Matrix  *MatrixResult  `json:"matrix,omitempty"`
	Meeting *MeetingResult `json:"meeting,omitempty"`
}

// exchange gives every peer everybody's numbers, in rank order. It is also a
// barrier.
func exchange(ctx context.Context, c Comm, mine ...float64) ([][]float64, error) {
	var b []byte
	for _, x := range mine {
		b = binary.LittleEndian.AppendUint64(b, math.Float64bits(x))
	}
	all, err := c.Gather(ctx, b)
	if err != nil {
		return nil, err
	}
	table := make([][]float64, len(all))
	for r, b := range all {
		if len(b) != 8*len(mine) {
			return nil, fmt.Errorf("bench: rank %d sent %d bytes of figures, want %d", r, len(b), 8*len(mine))
		}
		for ; len(b) > 0; b = b[8:] {
			table[r] = append(table[r], math.Float64frombits(binary.LittleEndian.Uint64(b)))
		}
	}
	return table, nil
}

// column adds up one column of what exchange returned.
func column(table [][]float64, i int) float64 {
	sum := 0.0
	for _, row := range table {
		sum += row[i]
	}
	return sum
}

// BusFactor is busbw over algbw: what of a vector each of size peers sends. One
// peer alone sends nothing.
func BusFactor(size int) float64 {
	return 2 * float64(size-1) / float64(size)
}

// measured sums up the rounds that count; times are this peer's own.
type measured struct {
	times          [][]time.Duration
	cpu, wall      float64 // seconds: of all peers; as rank 0 saw it
	foreign, steal float64 // processor seconds that other processes used, and that the hypervisor took
}

func (m *measured) add(r measured) {
	m.times = append(m.times, r.times...)
	m.cpu += r.cpu
	m.wall += r.wall
	m.foreign += r.foreign
	m.steal += r.steal
}

// round measures one round of f on all peers. All see the same figures, rank
// 0's, but for times.
func round(ctx context.Context, c Comm, f func() ([]time.Duration, error)) (measured, error) {
	if _, err := exchange(ctx, c); err != nil { // nobody starts before all are here
		return measured{}, err
	}
	busy, steal := machine.Seconds()
	cpu, start := machine.ProcessSeconds(), time.Now()
	times, err := f()
	if err != nil {
		return measured{}, err
	}
	wall := time.Since(start).Seconds()
	table, err := exchange(ctx, c, machine.ProcessSeconds()-cpu)
	if err != nil {
		return measured{}, err
	}
	m := measured{times: [][]time.Duration{times}, cpu: column(table, 0), wall: wall}
	busyNow, stealNow := machine.Seconds()
	table, err = exchange(ctx, c, m.wall, max(0, busyNow-busy-m.cpu), stealNow-steal)
	if err != nil {
		return measured{}, err
	}
	m.wall, m.foreign, m.steal = table[0][0], table[0][1], table[0][2]
	return m, nil
}

func pause(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Label returns ringrun's name in a result: with the transport, and the codec unless it is raw.
func Label(transport, codec string) string {
	if codec == "" || codec == "raw" {
		return "ringrun-" + transport
	}
	return "ringrun-" + transport + "-" + codec
}

func rate(gb float64, d time.Duration) float64 { return share(gb, d.Seconds()) }

// share is a/b, and 0 if b is 0: JSON has no infinity.
func share(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}

// quantile returns the value below which the share q of v lies; 0 of nothing.
func quantile(v []time.Duration, q float64) time.Duration {
	if len(v) == 0 {
		return 0
	}
	v = slices.Sorted(slices.Values(v))
	return v[int(q*float64(len(v)-1)+0.5)]
}

// A spread sums up the durations of several rounds.
type spread struct {
	Median, Min, P99, Mean time.Duration // of all operations of all rounds
	Low, High              time.Duration // least and greatest median of a round
}

func spreadOf(rounds [][]time.Duration) spread {
	all := slices.Concat(rounds...)
	if len(all) == 0 {
		return spread{}
	}
	var medians []time.Duration
	for _, r := range rounds {
		medians = append(medians, quantile(r, 0.5))
	}
	var sum time.Duration
	for _, d := range all {
		sum += d
	}
	return spread{
		Median: quantile(all, 0.5),
		Min:    slices.Min(all),
		P99:    quantile(all, 0.99),
		Mean:   sum / time.Duration(len(all)),
		Low:    slices.Min(medians),
		High:   slices.Max(medians),
	}
}

// A span is a stretch of time, counted from some common start.
type span struct{ from, to time.Duration }

// covered returns how much time lies in at least one of the spans.
func covered(spans []span) time.Duration {
	spans = slices.SortedFunc(slices.Values(spans), func(a, b span) int { return int(a.from - b.from) })
	var sum, end time.Duration
	for i, s := range spans {
		if i == 0 || s.from > end {
			end = s.from
		}
		if s.to > end {
			sum += s.to - end
			end = s.to
		}
	}
	return sum
}

func micros(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }
func millis(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
