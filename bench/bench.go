// Package bench implements the benchmarks of cmd/ringbench. [Launch] starts one process per peer on this machine,
// each of which calls [Serve]. Together they run a [Job], such as a [Sweep], which times a collective over a list
// of sizes, or a [Training], which emulates data-parallel training of a known model. Rank 0 reports the Results,
// which can be written as tables, JSON or plots.
//
// This package serves ringrun itself. Training programs do not need to import it.
//
// Bandwidth is defined as in nccl-tests: algbw is the vector's size divided by the time. For an all-reduce, busbw
// is algbw times 2(n-1)/n: the rate at which each peer sends and receives, comparable across numbers of peers.
//
// Operations run back to back, without barriers, and are timed on the monotonic clock of rank 0. They are measured
// in several rounds. A reported time is the median of all operations; its range is that of the rounds' medians.
package bench

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"slices"
	"sync"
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

// A Job is one measurement; all peers run the same Job. Exactly one field is set.
type Job struct {
	Sweep    *Sweep    `json:"sweep,omitempty"`
	Training *Training `json:"training,omitempty"`
}

// Run executes this peer's part of the job. All peers must call it. On rank 0 it calls report for each
// result, and progress with status messages.
func (j Job) Run(ctx context.Context, c Comm, report func(Result), progress func(string)) error {
	switch {
	case j.Sweep != nil:
		return j.Sweep.Run(ctx, c, report, progress)
	case j.Training != nil:
		return j.Training.Run(ctx, c, report, progress)
	}
	return fmt.Errorf("bench: the job specifies no benchmark")
}

// A Result is one row of a job's output. Exactly one field is set.
type Result struct {
	Size *SizeResult `json:"size,omitempty"`
	Step *StepResult `json:"step,omitempty"`
}

// exchange all-gathers a row of numbers from each peer, and returns the rows in rank order. It is also a barrier.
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
			return nil, fmt.Errorf("bench: rank %d sent %d bytes of figures, expected %d", r, len(b), 8*len(mine))
		}
		for ; len(b) > 0; b = b[8:] {
			table[r] = append(table[r], math.Float64frombits(binary.LittleEndian.Uint64(b)))
		}
	}
	return table, nil
}

// column sums column i of a table returned by exchange.
func column(table [][]float64, i int) float64 {
	sum := 0.0
	for _, row := range table {
		sum += row[i]
	}
	return sum
}

// BusFactor returns busbw/algbw for an all-reduce among size peers: the bytes that each peer sends per byte of
// the vector. It is 0 for a single peer.
func BusFactor(size int) float64 {
	return 2 * float64(size-1) / float64(size)
}

// measured accumulates the measurements of one or more rounds.
type measured struct {
	times          [][]time.Duration // this peer's operation times, by round
	cpu, wall      float64           // seconds: CPU time of all peers; elapsed time on rank 0
	foreign, steal float64           // processor seconds that other processes used, and that the hypervisor took, on the worst machine
}

func (m *measured) add(r measured) {
	m.times = append(m.times, r.times...)
	m.cpu += r.cpu
	m.wall += r.wall
	m.foreign += r.foreign
	m.steal += r.steal
}

// round runs f once on every peer and measures its CPU and wall time. All peers get the same result, except
// for times, which is what their own f returned.
func round(ctx context.Context, c Comm, f func() ([]time.Duration, error)) (measured, error) {
	if _, err := exchange(ctx, c); err != nil { // barrier
		return measured{}, err
	}
	busy, steal := machine.Seconds()
	cpu, start := machine.ProcessSeconds(), time.Now()
	times, err := f()
	if err != nil {
		return measured{}, err
	}
	wall := time.Since(start).Seconds()
	table, err := exchange(ctx, c, machine.ProcessSeconds()-cpu, kernelID())
	if err != nil {
		return measured{}, err
	}
	m := measured{times: [][]time.Duration{times}, cpu: column(table, 0), wall: wall}

	busyNow, stealNow := machine.Seconds()
	here := slices.DeleteFunc(table, func(row []float64) bool { return row[1] != kernelID() })
	table, err = exchange(ctx, c, m.wall, busyNow-busy-column(here, 0), stealNow-steal)
	if err != nil {
		return measured{}, err
	}
	m.wall = table[0][0]
	for _, row := range table {
		m.foreign, m.steal = max(m.foreign, row[1]), max(m.steal, row[2])
	}
	return m, nil
}

// kernelID returns a number that is the same for the peers that share a machine's processors.
var kernelID = sync.OnceValue(func() float64 {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // other systems do not report their busy time either
	return float64(crc32.ChecksumIEEE(id))
})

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

// Label returns ringrun's name in results: "ringrun-TRANSPORT", followed by "-CODEC" unless the codec is raw.
func Label(transport, codec string) string {
	if codec == "" || codec == "raw" {
		return "ringrun-" + transport
	}
	return "ringrun-" + transport + "-" + codec
}

func rate(gb float64, d time.Duration) float64 { return ratio(gb, d.Seconds()) }

// ratio returns a/b, or 0 if b is 0, because JSON has no infinity.
func ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}

// quantile returns the q-quantile of v, or 0 if v is empty.
func quantile(v []time.Duration, q float64) time.Duration {
	if len(v) == 0 {
		return 0
	}
	v = slices.Sorted(slices.Values(v))
	return v[int(q*float64(len(v)-1)+0.5)]
}

// A spread summarizes the operation times of several rounds.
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

// A span is a time interval, relative to a common start.
type span struct{ from, to time.Duration }

// covered returns the length of the union of the spans.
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
