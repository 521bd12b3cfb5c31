package bench

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/bench/machine"
)

// A Sweep times a collective over a list of sizes, for "ringbench allreduce". For each size it checks
// one result, warms up, and measures several rounds of many operations each.
type Sweep struct {
	Collective string // one of Collectives; default "allreduce"
	Transport  string // only labels the results; the Comm determines the transport
	Codec      string
	Algorithm  allreduce.Algorithm // of an all-reduce; default Auto
	Sizes      []int               // bytes, multiples of the type's size
	Type       allreduce.Type      // default Float32
	Op         allreduce.Op        // default Sum
	Rounds     int                 // default 3
	MinTime    time.Duration       // approximate duration of a round; default 500 ms
	MaxForeign float64             // a round is repeated if other processes kept more CPUs busy; default 0.08
	MaxTries   int                 // rounds are no longer repeated after Rounds × MaxTries attempts; default 4

	// Arena allocates the vectors with Alloc, in shared memory where the peers of a host
	// reduce them in place. Serve sets Alloc on each peer.
	Arena bool
	Alloc func(bytes int) []byte `json:"-"`
}

const (
	minIters    = 3
	maxIters    = 100_000
	warmup      = 50 * time.Millisecond
	disturbance = 200 * time.Millisecond // pause after a round that other processes disturbed
)

func (s Sweep) withDefaults() Sweep {
	s.Collective = cmp.Or(s.Collective, "allreduce")
	s.Type = cmp.Or(s.Type, allreduce.Float32)
	s.Rounds = cmp.Or(s.Rounds, 3)
	s.MinTime = cmp.Or(s.MinTime, 500*time.Millisecond)
	s.MaxForeign = cmp.Or(s.MaxForeign, 0.08)
	s.MaxTries = cmp.Or(s.MaxTries, 4)
	if !s.Arena || s.Alloc == nil {
		s.Alloc = heap
	}
	return s
}

// sweep is a Sweep in progress on one peer.
type sweep struct {
	Sweep
	what     collective
	c        Comm
	buf      buffer
	width    int // bytes per element
	held     int // bytes of the buffer
	warmed   int // operations before the first round of a size
	progress func(string)
}

// Run executes this peer's part of the sweep; see Job.Run. Wrong elements are
// counted in SizeResult.Errors, not returned as an error.
func (s Sweep) Run(ctx context.Context, c Comm, report func(Result), progress func(string)) error {
	w, err := newSweep(s.withDefaults(), c, progress)
	if err != nil {
		return err
	}
	for _, bytes := range s.Sizes {
		r, err := w.size(ctx, bytes)
		if err != nil {
			return fmt.Errorf("%d bytes: %w", bytes, err)
		}
		if c.Rank() == 0 {
			report(Result{Size: &r})
		}
	}
	return nil
}

// newSweep checks the sizes and allocates a buffer for the largest.
func newSweep(s Sweep, c Comm, progress func(string)) (*sweep, error) {
	what, err := findCollective(s.Collective)
	if err != nil {
		return nil, err
	}
	w := &sweep{Sweep: s, what: what, c: c, width: s.Type.Size(), progress: progress}
	if w.held, err = largestSize(s.Sizes, s.Type); err != nil {
		return nil, err
	}
	if what.twice {
		w.held *= 2
	}
	w.buf, err = newBuffer(s.Type, w.held/w.width, s.Alloc)
	return w, err
}

// largestSize returns the largest of sizes, each of which must hold whole elements.
func largestSize(sizes []int, t allreduce.Type) (most int, err error) {
	for _, bytes := range sizes {
		if bytes < 0 || bytes%t.Size() != 0 {
			return 0, fmt.Errorf("bench: %d bytes are not a whole number of %v elements", bytes, t)
		}
		most = max(most, bytes)
	}
	return most, nil
}

// size checks and measures one size.
func (s *sweep) size(ctx context.Context, bytes int) (SizeResult, error) {
	n := bytes / s.width
	s.reportProgress("%s: checking the result", FormatSize(bytes))
	wrong, err := s.check(ctx, n)
	if err != nil {
		return SizeResult{}, err
	}
	s.prepare(n)
	s.warmed = 1 // the check
	iters, err := s.calibrate(ctx, n)
	if err != nil {
		return SizeResult{}, err
	}
	m, err := s.rounds(ctx, n, iters)
	if err != nil {
		return SizeResult{}, err
	}
	r := s.result(bytes, wrong, iters, m)
	r.Warmup = s.warmed
	table, err := exchange(ctx, s.c, max(0, machine.ResidentBytes()-float64(s.held)))
	for _, row := range table {
		r.MemoryMB = max(r.MemoryMB, row[0]/1e6)
	}
	return r, err
}

// check runs the operation once on known operands and counts, over all peers,
// the elements that are wrong. Where all peers must end with the same vector, they
// must end with the same bits.
func (s *sweep) check(ctx context.Context, n int) (int, error) {
	size := s.c.Size()
	s.buf.fill(s.Op, s.c.Rank(), size, n)
	if err := s.what.run(s, ctx, n); err != nil {
		return 0, err
	}
	lo, hi := s.what.where(s, n)
	bad := s.buf.differ(lo, hi, tolerance(s.Type, s.Op, s.Codec, size), func(i int) (want, scale float64) { return s.what.want(s, n, i) })
	var sum uint32
	if s.what.alike {
		sum = crc32.Checksum(s.buf.vector(n).Bytes(), castagnoli)
	}
	table, err := exchange(ctx, s.c, float64(bad), float64(sum))
	if err != nil {
		return 0, err
	}
	wrong := int(column(table, 0))
	for r, row := range table {
		if row[1] != table[0][1] && wrong == 0 {
			return 0, fmt.Errorf("bench: ranks 0 and %d hold different bits, each within the tolerance", r)
		}
	}
	return wrong, nil
}

// prepare fills the buffer for the timed operations. Without compression the values do not affect the
// time, so it uses zeros, which stay zeros under repeated sums. With compression it uses gradient-like
// values, which run restores before each operation, outside the timed span.
func (s *sweep) prepare(n int) {
	if s.raw(n) {
		s.buf.clear(n)
		return
	}
	s.buf.draw(s.Op, s.c.Rank(), s.c.Size(), n)
	s.buf.keep(n)
}

func (s *sweep) raw(n int) bool { return (s.Codec == "" || s.Codec == "raw") && !s.packed(n) }

// packed reports whether all-reduces of n elements are losslessly compressed between hosts or sites.
func (s *sweep) packed(n int) bool {
	c, ok := s.c.(interface{ Packs(bytes int) bool })
	return ok && (s.Codec == "" || s.Codec == "raw") && s.Collective == "allreduce" && (s.Algorithm == allreduce.Auto || s.Algorithm == allreduce.TwoLevel) && c.Packs(n*s.width)
}

// run does iters operations and appends their durations to times. It uses time.Since, which
// reads one clock, as the C benchmarks do; time.Now reads two.
func (s *sweep) run(ctx context.Context, n, iters int, times []time.Duration) ([]time.Duration, error) {
	raw := s.raw(n)
	begin, last := time.Now(), time.Duration(0)
	for range iters {
		if !raw {
			s.buf.restore(n)
			last = time.Since(begin)
		}
		if err := s.what.run(s, ctx, n); err != nil {
			return nil, err
		}
		now := time.Since(begin)
		times = append(times, now-last)
		last = now
	}
	return times, nil
}

// calibrate warms up for about 50 ms, or MinTime if that is shorter, and returns how many
// operations fill MinTime by the clock of rank 0.
func (s *sweep) calibrate(ctx context.Context, n int) (int, error) {
	for k := 1; ; k *= 2 {
		start := time.Now()
		if _, err := s.run(ctx, n, k, nil); err != nil {
			return 0, err
		}
		table, err := exchange(ctx, s.c, time.Since(start).Seconds())
		if err != nil {
			return 0, err
		}
		took := table[0][0]
		s.warmed += k
		if k >= 2 && (took >= min(warmup, s.MinTime).Seconds() || k >= 4096) {
			iters := s.MinTime.Seconds() / max(took/float64(k), 1e-9)
			return int(min(max(iters, minIters), maxIters)), nil
		}
	}
}

// rounds measures until enough rounds were undisturbed, or too many were tried.
func (s *sweep) rounds(ctx context.Context, n, iters int) (measured, error) {
	var m measured
	for try := 1; len(m.times) < s.Rounds; try++ {
		s.reportProgress("%s: round %d of %d, %d operations", FormatSize(n*s.width), len(m.times)+1, s.Rounds, iters)
		r, err := round(ctx, s.c, func() ([]time.Duration, error) {
			return s.run(ctx, n, iters, make([]time.Duration, 0, iters))
		})
		if err != nil {
			return m, err
		}
		if r.foreign/r.wall > s.MaxForeign && try < s.Rounds*s.MaxTries {
			s.reportProgress("%s: other processes used %.2f CPUs; repeating the round", FormatSize(n*s.width), r.foreign/r.wall)
			if err := pause(ctx, disturbance); err != nil {
				return m, err
			}
			continue
		}
		m.add(r)
	}
	return m, nil
}

func (s *sweep) result(bytes, wrong, iters int, m measured) SizeResult {
	sp := spreadOf(m.times)
	gb, ops := float64(bytes)/1e9, float64(iters*len(m.times))
	bus, op := s.what.bus(s.c.Size()), "none"
	if s.what.reduces {
		op = s.Op.String()
	}
	return SizeResult{
		Peer:       s.Label(),
		Size:       s.c.Size(),
		Bytes:      bytes,
		Count:      bytes / s.width,
		Type:       s.Type.String(),
		Op:         op,
		Collective: s.Collective,
		MedianUS:   micros(sp.Median), MinUS: micros(sp.Min), P99US: micros(sp.P99), MeanUS: micros(sp.Mean),
		AlgGBps:  rate(gb, sp.Median),
		BusGBps:  bus * rate(gb, sp.Median),
		BusLow:   bus * rate(gb, sp.High),
		BusHigh:  bus * rate(gb, sp.Low),
		CPUPerGB: ratio(m.cpu, gb*ops),
		CPUs:     ratio(m.cpu, m.wall),
		Foreign:  ratio(m.foreign, m.wall),
		Steal:    ratio(m.steal, m.wall),
		Iters:    iters, Rounds: len(m.times),
		Errors:    wrong,
		OK:        wrong == 0,
		Transport: s.Transport,
		Algorithm: s.algorithm(bytes),
		Codec:     s.Codec,
		Packed:    s.packed(bytes / s.width),
	}
}

// Label returns ringrun's name in the results.
func (s Sweep) Label() string {
	if s.Arena {
		return Label(s.Transport, s.Codec) + "-arena"
	}
	return Label(s.Transport, s.Codec)
}

func (s *sweep) reportProgress(format string, args ...any) {
	if s.c.Rank() == 0 {
		s.progress(fmt.Sprintf(format, args...))
	}
}

// algorithm returns the name of the all-reduce algorithm used for this size; "" for other collectives.
func (s *sweep) algorithm(bytes int) string {
	switch {
	case s.Collective != "allreduce":
		return ""
	case s.Algorithm != allreduce.Auto:
		return s.Algorithm.String()
	}
	return s.c.Choice(s.buf.vector(bytes / s.width)).String()
}
