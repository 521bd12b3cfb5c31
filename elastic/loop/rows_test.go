package loop

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/ring/ringtest"
)

const tableRows, tableWidth = 30000, 8

var lookupSamples = elastic.Samples{Count: 122, Batch: 24, Epochs: 3, Seed: 5} // the last step of an epoch leaves peers idle

// A lookup trains a table, of which each sample touches two rows, and a bias beside it.
type lookup struct {
	named, means, flat bool // it calls Rows; its loss is a mean; Param gets no shape
	exact              bool // no codec rounds a gradient, nor is there a local step
	samples            elastic.Samples
	during             func(t *Trainer, step uint64) error // is called before Step
	flood              func(step uint64) bool              // whether a pass also touches a third of all rows

	w, dw, b, db []float32
	before, sent uint64 // bytes: until the first step, and from there to the last
}

func rowsOfSample(i int) []int { return []int{i * 7919 % tableRows, i % 5} }

func gradientOfSample(i, column int) float32 { return float32(math.Sin(float64(31*i + column))) }

func (l *lookup) learn(t *Trainer) error {
	l.w, l.dw = make([]float32, tableRows*tableWidth), make([]float32, tableRows*tableWidth)
	l.b, l.db = make([]float32, 3), make([]float32, 3)
	if l.flat {
		t.Param("table", l.w, l.dw)
	} else {
		t.Param("table", l.w, l.dw, tableRows, tableWidth)
	}
	t.Param("bias", l.b, l.db)
	seen, inStep := make([]float64, l.samples.Count), make([]float64, l.samples.Count) // in a bucket of their own
	t.Param64("seen", seen, inStep)
	for shard := range t.Shards(l.samples) {
		flooded := l.flood != nil && l.flood(shard.Step)
		for row := 0; flooded && row < tableRows; row += 3 {
			l.dw[row*tableWidth]++
			t.Rows("table", []int{row})
		}
		l.pass(t, shard.Samples, inStep)
		if c, _, ok := t.Group().Early(); ok {
			l.before = cmp.Or(l.before, c.Stats().Sent)
			l.sent = c.Stats().Sent - l.before
		}
		if l.during != nil {
			if err := l.during(t, shard.Step); err != nil {
				return t.Fail(err)
			}
		}
		if !t.Step() {
			continue
		}
		if err := l.check(t, inStep); err != nil && !flooded {
			return t.Fail(fmt.Errorf("step %d: %w", shard.Step, err))
		}
		for i, g := range l.dw {
			l.w[i] -= g
		}
		l.b[0] -= l.db[0]
		for i, g := range inStep {
			seen[i] += g
		}
	}
	return t.Close()
}

func (l *lookup) pass(t *Trainer, samples []int, inStep []float64) {
	by := float32(1)
	if l.means {
		by /= float32(len(samples))
	}
	if l.named {
		t.Rows("table", nil)
	}
	for _, i := range samples {
		for _, row := range rowsOfSample(i) {
			for j := range tableWidth {
				l.dw[row*tableWidth+j] += by * gradientOfSample(i, j)
			}
		}
		if l.named {
			t.Rows("table", rowsOfSample(i))
		}
		l.db[0] += by * gradientOfSample(i, 0)
		inStep[i] = float64(by)
	}
	t.Ready("bias")
}

// check compares the mean with that of the samples of the step, whoever has had them.
func (l *lookup) check(t *Trainer, inStep []float64) error {
	want, count, rows := make([]float64, len(l.dw)), 0.0, []int{}
	for i, g := range inStep {
		if g == 0 {
			continue
		}
		count++
		for _, row := range rowsOfSample(i) {
			rows = append(rows, row)
			for j := range tableWidth {
				want[row*tableWidth+j] += float64(gradientOfSample(i, j))
			}
		}
	}
	for i, g := range l.dw {
		if want[i] == 0 && g != 0 || l.exact && math.Abs(float64(g)-want[i]/count) > 1e-6 {
			return fmt.Errorf("the mean of row %d is %v, want %v", i/tableWidth, g, want[i]/count)
		}
	}
	if slices.Sort(rows); !l.flat && l.exact && !slices.Equal(t.Touched("table"), slices.Compact(rows)) {
		return fmt.Errorf("touched rows %v, want %v", t.Touched("table"), rows)
	}
	return nil
}

func (l *lookup) hash() [2]uint64 {
	return [2]uint64{allreduce.Of(l.w).Hash(), allreduce.Of(l.b).Hash()}
}

// run trains peers like l, and returns them with their errors.
func (l lookup) run(s *cluster, size int, opts ...Option) ([]lookup, []error) {
	all, errs := slices.Repeat([]lookup{l}, size), make([]error, size)
	if l.means {
		opts = append(opts, MeanLoss())
	}
	var wait sync.WaitGroup
	for i := range all {
		wait.Go(func() {
			t, err := s.join(i, size, slices.Clip(opts)...)
			if errs[i] = err; err == nil {
				errs[i] = all[i].learn(t)
			}
		})
	}
	wait.Wait()
	return all, errs
}

// with returns the first of some peers that have ended well, and with the same bits.
func (l lookup) with(t *testing.T, size int, config func(i int, cfg *elastic.Config), opts ...Option) *lookup {
	t.Helper()
	s := newCluster(t)
	s.config = config
	all, errs := l.run(s, size, opts...)
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	for i := range all {
		if all[i].hash() != all[0].hash() {
			t.Fatalf("peers 0 and %d end with other weights", i)
		}
	}
	return &all[0]
}

// Rows change no bit, and save most bytes, however the loop and the peers are arranged.
func TestRowsAsDense(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	several := lookupSamples
	several.Shard = 3
	for _, tt := range []struct {
		name, transport, hosts string
		lookup
		opts []Option
	}{
		{"named", "shm", "aaaa", lookup{named: true, exact: true}, nil},
		{"searched", "shm", "aaa", lookup{exact: true}, nil},
		{"alone", "shm", "a", lookup{named: true, means: true, exact: true, samples: several}, nil},
		{"without a shape", "tcp", "abc", lookup{flat: true, exact: true}, nil},
		{"means in several passes", "tcp", "abcd", lookup{named: true, means: true, exact: true, samples: several}, nil},
		{"searched in several passes", "tcp", "abc", lookup{exact: true, samples: several}, nil},
		{"WebRTC", "rtc", "abc", lookup{named: true, exact: true}, nil},
		{"local steps", "tcp", "abc", lookup{named: true}, []Option{Local(3)}},
	} {
		if testing.Short() && tt.name != "named" && tt.name != "local steps" {
			continue
		}
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			if tt.samples.Count == 0 {
				tt.samples = lookupSamples
			}
			in := func(mode string) *lookup {
				return tt.with(t, len(tt.hosts), func(i int, cfg *elastic.Config) {
					cfg.Sparse, cfg.Transport, cfg.Host = mode, tt.transport, tt.hosts[i:i+1]
				}, tt.opts...)
			}
			dense, rows := in("never"), in("always")
			if rows.hash() != dense.hash() || len(tt.hosts) > 1 && tt.opts == nil && 10*rows.sent >= dense.sent {
				t.Errorf("weights %x after %d bytes, want %x after less than a tenth of %d", rows.hash(), rows.sent, dense.hash(), dense.sent)
			}
		})
	}
}

// Rows are chosen without an option, and a lossy codec does not round them.
func TestRowsByThemselves(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	l := lookup{exact: true, samples: lookupSamples}
	dense := l.with(t, 3, func(_ int, cfg *elastic.Config) { cfg.Sparse = "never" })
	for _, codec := range []string{"raw", "int8"} {
		if rows := l.with(t, 3, func(_ int, cfg *elastic.Config) { cfg.Codec = codec }); rows.hash() != dense.hash() || 10*rows.sent >= dense.sent {
			t.Errorf("%s: weights %x after %d bytes, want %x after less than a tenth of %d", codec, rows.hash(), rows.sent, dense.hash(), dense.sent)
		}
	}
}

// A loop whose steps touch most rows for a while changes the way twice.
func TestRowsComeAndGo(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	samples := elastic.Samples{Count: 122, Batch: 6, Shard: 1, Epochs: 2}
	in := func(mode string) *lookup {
		l := lookup{named: true, samples: samples, flood: func(step uint64) bool { return step >= 3 && step < 7 }}
		return l.with(t, 3, func(_ int, cfg *elastic.Config) { cfg.Sparse = mode })
	}
	if rows, dense := in("auto"), in("never"); rows.hash() != dense.hash() || rows.sent < dense.sent/2 || rows.sent > dense.sent/10*9 {
		t.Errorf("weights %x after %d bytes, want %x after some three quarters of %d", rows.hash(), rows.sent, dense.hash(), dense.sent)
	}
}

// A compression method takes the whole table, and leaves no row behind in a gradient whose rows are named.
func TestRowsWithMethod(t *testing.T) {
	l := lookup{named: true, samples: lookupSamples}
	l.samples.Epochs = 1
	in := func(mode string) [2]uint64 {
		return l.with(t, 2, func(_ int, cfg *elastic.Config) { cfg.Sparse, cfg.Codec = mode, "topk:0.5" }).hash()
	}
	if rows, dense := in("auto"), in("never"); rows != dense {
		t.Errorf("weights %x, want %x", rows, dense)
	}
}

// The step that a death interrupts is summed again by the others, from their own rows.
func TestRowsAfterDeath(t *testing.T) {
	died := errors.New("died")
	for _, transport := range []string{"shm", "tcp"} {
		l := lookup{named: transport == "shm", exact: true, samples: lookupSamples, during: func(t *Trainer, step uint64) error {
			if g := t.Group(); g.Rank() == 1 && (step == 4 && g.Size() == 3 || step == 9 && g.Size() == 2) {
				return died
			}
			return nil
		}}
		s := newCluster(t)
		s.config = func(_ int, cfg *elastic.Config) { cfg.Transport = transport }
		_, errs := l.run(s, 3)
		if left := slices.DeleteFunc(errs, func(err error) bool { return errors.Is(err, died) }); len(left) != 1 || left[0] != nil {
			t.Errorf("%s: the survivors end with %v, want one without an error", transport, left)
		}
	}
}

// A row that is not named counts all the same, and is reported.
func TestRowNotNamed(t *testing.T) {
	l := lookup{exact: true, samples: lookupSamples, during: func(t *Trainer, _ uint64) error { t.Rows("table", []int{0, 1, 2, 3, 4}); return nil }}
	core, logs := observer.New(zap.WarnLevel)
	l.with(t, 2, func(_ int, cfg *elastic.Config) { cfg.Logger = zap.New(core) })
	if n := logs.FilterMessageSnippet(`of the gradient of "table" is not zero`).Len(); n == 0 {
		t.Errorf("no warning among %v", logs.All())
	}
}

func TestRowsMistakes(t *testing.T) {
	for want, mistake := range map[string]func(*Trainer){
		`Rows("tabel"): no parameter with this name`:                   func(t *Trainer) { t.Rows("tabel", nil) },
		`Rows("table") was called with row 30000, expected 0 to 29999`: func(t *Trainer) { t.Rows("table", []int{3, tableRows}) },
		`Rows("table") was called with row -1`:                         func(t *Trainer) { t.Rows("table", []int{-1}) },
		`Rows("bias"): the parameter's rows are not known`:             func(t *Trainer) { t.Rows("bias", nil) },
		`Rows("table") was called after Ready`:                         func(t *Trainer) { t.Ready("table"); t.Rows("table", nil) },
		`Touched("table") was called outside of an update`:             func(t *Trainer) { t.Touched("table") },
	} {
		l := lookup{samples: lookupSamples, during: func(t *Trainer, _ uint64) error { mistake(t); return nil }}
		if _, errs := l.run(newCluster(t), 1); errs[0] == nil || !strings.Contains(errs[0].Error(), want) {
			t.Errorf("got %v, want %s", errs[0], want)
		}
	}
}
