package data_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/data"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	"github.com/ringrun/ringrun/membership"
)

// founder hears where the first peer listens.
type founder chan string

func (f founder) Write(b []byte) (int, error) {
	var e struct{ Event, Addr string }
	if err := json.Unmarshal(b, &e); err != nil {
		return 0, err
	}
	if e.Event == "listening" {
		f <- e.Addr
	}
	return len(b), nil
}

// group runs peers in this process, and returns the error of each.
func group(t *testing.T, size int, train func(ctx context.Context, g *elastic.Group, i int) error) []error {
	t.Helper()
	return lateGroup(t, size, nil, train)[:size]
}

// lateGroup is group with one more peer, which starts when late is closed; nil: none.
func lateGroup(t *testing.T, size int, late <-chan struct{}, train func(ctx context.Context, g *elastic.Group, i int) error) []error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	errs, addr := make([]error, size+1), make(founder, 1)
	var all sync.WaitGroup
	start := func(i int, cfg elastic.Config) {
		cfg.Membership.ID, cfg.Membership.Run, cfg.Membership.Secret = fmt.Sprintf("p%d", i), t.Name(), []byte("a secret of the test")
		cfg.Size, cfg.Silence, cfg.Shares = size, 20*time.Second, "even" // however busy the machine is
		cfg.Secure = elastic.SecureOff                                   // two peers may name different sets
		all.Go(func() {
			errs[i] = elastic.Run(ctx, cfg, func(ctx context.Context, g *elastic.Group) error { return train(ctx, g, i) })
		})
	}
	start(0, elastic.Config{Membership: membership.Config{Found: true}, Report: addr})
	select {
	case a := <-addr:
		for i := 1; i < size; i++ {
			start(i, elastic.Config{Membership: membership.Config{Join: []string{a}}})
		}
		if late != nil {
			<-late
			start(size, elastic.Config{Membership: membership.Config{Join: []string{a}}})
		}
	case <-ctx.Done():
	}
	all.Wait()
	return errs
}

// TestSaysWhatItRead: the log of a run has the String of its set once, at the default level.
func TestSaysWhatItRead(t *testing.T) {
	for level, want := range map[zapcore.Level]int{zap.InfoLevel: 1, zap.WarnLevel: 1, zap.ErrorLevel: 0} {
		core, logs := observer.New(level)
		set, err := data.Open("testdata/points.csv", data.Options{Numbers: true})
		if err != nil {
			t.Fatal(err)
		}
		defer set.Close()
		cfg := elastic.Config{Logger: zap.New(core), Membership: membership.Config{Found: true, Run: t.Name(), Secret: []byte("a secret of the test")}}
		err = elastic.Run(t.Context(), cfg, func(ctx context.Context, g *elastic.Group) error {
			for range 2 {
				for _, err := range set.Shards(ctx, g, elastic.Samples{Batch: 40, Epochs: 1}) {
					if err = cmp.Or(err, elastic.Mean(ctx, g, []float32{0}, func([]float32) error { return nil })); err != nil {
						return err
					}
				}
			}
			return nil
		})
		if got := logs.FilterMessage(set.String()).Len(); got != want || err != nil {
			t.Errorf("level %v: %d times, want %d; error %v", level, got, want, err)
		}
	}
}

// TestShards: three peers get every sample once in each walk through the data, with what it says;
// and none reads much of what others have.
func TestShards(t *testing.T) {
	const n, epochs = 500, 4
	var mu sync.Mutex
	times := make([]int, n)
	var read, got [3]atomic.Int64
	errs := group(t, 3, func(ctx context.Context, g *elastic.Group, i int) error {
		set, err := data.Func(n, func(s int) ([]float32, []float32, error) {
			read[i].Add(1)
			return []float32{float32(s), 1}, []float32{-float32(s)}, nil
		}, data.Options{Readers: 2})
		if err != nil {
			return err
		}
		sum := make([]float32, 1)
		for b, err := range set.Shards(ctx, g, elastic.Samples{Batch: 64, Shard: 8, Epochs: epochs}) {
			if err != nil {
				return err
			}
			if len(b.X) != 2*b.Rows || len(b.Y) != b.Rows {
				return fmt.Errorf("%d and %d numbers for %d rows", len(b.X), len(b.Y), b.Rows)
			}
			got[i].Add(int64(len(b.Samples)))
			for row := range b.Rows {
				want := []float32{0, 0, 0}
				if row < len(b.Samples) {
					s := b.Samples[row]
					want = []float32{float32(s), 1, -float32(s)}
					mu.Lock()
					times[s]++
					mu.Unlock()
				}
				if is := []float32{b.X[2*row], b.X[2*row+1], b.Y[row]}; is[0] != want[0] || is[1] != want[1] || is[2] != want[2] {
					return fmt.Errorf("row %d is %v, want %v", row, is, want)
				}
			}
			if err := elastic.Mean(ctx, g, sum, func([]float32) error { return nil }); err != nil {
				return err
			}
		}
		return nil
	})
	for i, err := range errs {
		if err != nil {
			t.Fatalf("peer %d: %v", i, err)
		}
		if r, g := read[i].Load(), got[i].Load(); r > n*epochs*2/3 {
			t.Errorf("peer %d got %d samples and read %d of %d", i, g, r, n*epochs)
		}
	}
	if i := slices.IndexFunc(times, func(n int) bool { return n != epochs }); i >= 0 {
		t.Errorf("sample %d came %d times, want %d", i, times[i], epochs)
	}
}

// TestOtherData: a peer whose file differs in one line from that of the founder does not train with it.
func TestOtherData(t *testing.T) {
	dir := t.TempDir()
	errs := group(t, 2, func(ctx context.Context, g *elastic.Group, i int) error {
		path := filepath.Join(dir, fmt.Sprint(i))
		writeRows(t, path, 100, 41*i)
		return trainOn(ctx, g, path, func(int) bool { return false })
	})
	if err := errs[1]; err == nil || !strings.Contains(err.Error(), "line 42 of ") || !strings.Contains(err.Error(), "p1 differs from p0") {
		t.Errorf("peer 1: %v", err)
	}
	if errs[0] != nil {
		t.Errorf("peer 0: %v", errs[0])
	}
}

// TestChangedData: whoever comes later and finds that the file has changed does not join, and the others
// go on with what they have opened.
func TestChangedData(t *testing.T) {
	path, late, refused := filepath.Join(t.TempDir(), "t.csv"), make(chan struct{}), make(chan struct{})
	writeRows(t, path, 100, 0)
	errs := lateGroup(t, 2, late, func(ctx context.Context, g *elastic.Group, i int) error {
		if i == 2 {
			defer close(refused)
		}
		more := 5 // steps without it
		return trainOn(ctx, g, path, func(step int) bool {
			if i == 0 && step == 5 {
				writeRows(t, path+".new", 100, 41)
				if err := os.Rename(path+".new", path); err != nil {
					t.Error(err)
				}
				close(late)
			}
			select {
			case <-refused:
				more--
			default:
			}
			return more > 0
		})
	})
	if err := errors.Join(errs[:2]...); err != nil {
		t.Error(err)
	}
	if err := errs[2]; err == nil || !strings.Contains(err.Error(), "line 42 of "+path+" on p2 differs from p") || !strings.Contains(err.Error(), "has changed since the run began") {
		t.Errorf("who came later: %v", err)
	}
}

// writeRows writes a table, of which one row is another; 0: none.
func writeRows(t *testing.T, path string, n, other int) {
	t.Helper()
	text := []byte("a,label\n")
	for i := range n {
		if i+1 == other {
			i++
		}
		text = fmt.Appendf(text, "%d,%d\n", i, i%2)
	}
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Error(err)
	}
}

// trainOn makes steps of ten samples for as long as goOn returns true.
func trainOn(ctx context.Context, g *elastic.Group, path string, goOn func(step int) bool) error {
	set, err := data.Open(path, data.Options{})
	if err != nil {
		return err
	}
	defer set.Close()
	sum := make([]float32, 1)
	for shard, err := range set.Shards(ctx, g, elastic.Samples{Batch: 10}) {
		if err == nil {
			err = elastic.Mean(ctx, g, sum, func([]float32) error { return nil })
		}
		if err != nil {
			return err
		}
		if !goOn(int(shard.Step) + 1) {
			break
		}
	}
	return nil
}

// TestGorgonia: a graph reads batches where they are, without a copy; also the last one of a walk,
// which is not full. Two classes on either side of a line are learned.
func TestGorgonia(t *testing.T) {
	const rows = 8
	var table strings.Builder
	for i := range 101 {
		fmt.Fprintf(&table, "%d,%d,%s\n", i%10, i/10, []string{"below", "above"}[min(1, i/10/(1+i%10))])
	}
	path := filepath.Join(t.TempDir(), "line.csv")
	if err := os.WriteFile(path, []byte(table.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	errs := group(t, 1, func(ctx context.Context, group *elastic.Group, _ int) error {
		set, err := data.Open(path, data.Options{Scale: data.Standard})
		if err != nil {
			return err
		}
		defer set.Close()
		graph := gorgonia.NewGraph()
		x := gorgonia.NewMatrix(graph, tensor.Float32, gorgonia.WithShape(rows, set.Width()), gorgonia.WithName("x"))
		y := gorgonia.NewMatrix(graph, tensor.Float32, gorgonia.WithShape(rows, set.Outputs()), gorgonia.WithName("y"))
		w := gorgonia.NewMatrix(graph, tensor.Float32, gorgonia.WithShape(set.Width(), set.Outputs()), gorgonia.WithName("w"), gorgonia.WithInit(gorgonia.Zeroes()))
		p := gorgonia.Must(gorgonia.SoftMax(gorgonia.Must(gorgonia.Mul(x, w))))
		loss := gorgonia.Must(gorgonia.Neg(gorgonia.Must(gorgonia.Mean(gorgonia.Must(gorgonia.HadamardProd(gorgonia.Must(gorgonia.Log(p)), y))))))
		if _, err := gorgonia.Grad(loss, w); err != nil {
			return err
		}
		b, err := bridge.Attach(group, gorgonia.Nodes{w})
		if err != nil {
			return err
		}
		vm := gorgonia.NewTapeMachine(graph, b.VM())
		defer vm.Close()
		solver := b.Solver(gorgonia.NewVanillaSolver(gorgonia.WithLearnRate(1)))
		for batch, err := range set.Shards(ctx, group, elastic.Samples{Batch: 32, Shard: rows, Epochs: 20}) {
			if err != nil {
				return err
			}
			if err := gorgonia.Let(x, tensor.New(tensor.WithShape(rows, set.Width()), tensor.WithBacking(batch.X))); err != nil {
				return err
			}
			if err := gorgonia.Let(y, tensor.New(tensor.WithShape(rows, set.Outputs()), tensor.WithBacking(batch.Y))); err != nil {
				return err
			}
			if err := vm.RunAll(); err != nil {
				return err
			}
			if err := solver.Step(gorgonia.NodesToValueGrads(gorgonia.Nodes{w})); err != nil {
				return err
			}
			vm.Reset()
		}
		if right, err := classified(ctx, set, w.Value().Data().([]float32)); right < 90 {
			return fmt.Errorf("%d of %d samples are on their side of the line, error %v", right, set.Len(), err)
		}
		return nil
	})
	for i, err := range errs {
		if err != nil {
			t.Errorf("peer %d: %v", i, err)
		}
	}
}

// classified counts the samples whose class has the greater sum.
func classified(ctx context.Context, set *data.Set, w []float32) (right int, err error) {
	for b, err := range set.Batches(ctx, 10) {
		if err != nil {
			return 0, err
		}
		for row := range b.Samples {
			x, y := b.X[2*row:], b.Y[2*row:]
			if (x[0]*w[0]+x[1]*w[2] > x[0]*w[1]+x[1]*w[3]) == (y[0] == 1) {
				right++
			}
		}
	}
	return right, nil
}
