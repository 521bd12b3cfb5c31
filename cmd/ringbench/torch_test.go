package main

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/bench"
)

// A contest whose racers say what the test wants.
func rehearsed(losses ...float64) contest {
	c := contest{title: "rehearsal", task: bench.Perceptron{Time: time.Second}, ratios: [][2]int{{0, 1}}}
	for i, name := range []string{"a", "b"} {
		turn := 0
		c.racers = append(c.racers, racer{name, 1, false, func(context.Context, int) (bench.TrainResult, error) {
			turn++
			rate := []float64{100, 20}[i] * float64(turn)
			return bench.TrainResult{Size: 1, MedianMS: 1000 / rate, Rate: rate, Loss: losses[i]}, nil
		}})
	}
	c.racers[1].run = slower(c.racers[1].run)
	return c
}

// slower makes the second turn half as fast as it says.
func slower(run func(context.Context, int) (bench.TrainResult, error)) func(context.Context, int) (bench.TrainResult, error) {
	turn := 0
	return func(ctx context.Context, n int) (bench.TrainResult, error) {
		r, err := run(ctx, n)
		if turn++; turn == 2 {
			r.Rate /= 2
		}
		return r, err
	}
}

// Ratios are taken turn by turn.
func TestRace(t *testing.T) {
	p := &program{line: newStatusLine(&bytes.Buffer{})}
	r, err := p.race(t.Context(), rehearsed(2, 2.0001), 3)
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	if err := r.write(&out, false, "9.9"); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"torch 9.9; medians of 3 turns of 1s", "5.000    0.000          200    2.00000", "a with 1 over b with 1: 5.00 times the samples/s (5.00 to 10.00)"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the table lacks %q:\n%s", want, out.String())
		}
	}
	if _, err := p.race(t.Context(), rehearsed(2, 2.1), 1); err == nil || !strings.Contains(err.Error(), "do not do the same work") {
		t.Errorf("another loss: error %v", err)
	}
	failing := rehearsed(2, 2)
	failing.racers[0].run = func(context.Context, int) (bench.TrainResult, error) { return bench.TrainResult{}, errors.New("tired") }
	if _, err := p.race(t.Context(), failing, 1); err == nil || !strings.Contains(err.Error(), "tired") {
		t.Errorf("a racer fails: error %v", err)
	}
}

// A race goes on without a rival that is too late, but not without ringrun.
func TestRaceWithLateRival(t *testing.T) {
	for completed := range 2 {
		var stdout, stderr bytes.Buffer
		p := &program{line: newStatusLine(&stderr), stderr: &stderr}
		c, calls := rehearsed(2, 2), 0
		punctual := c.racers[1].run
		c.racers[1].run = func(ctx context.Context, peers int) (bench.TrainResult, error) {
			if calls++; calls > completed {
				return bench.TrainResult{}, bench.ErrDeadline
			}
			return punctual(ctx, peers)
		}

		r, err := p.race(t.Context(), c, 3)
		if err != nil || calls != completed+1 || !strings.Contains(stderr.String(), "without b") {
			t.Fatalf("late after %d turns: %d calls, %v, %q", completed, calls, err, &stderr)
		}
		if err := r.write(&stdout, false, ""); err != nil || strings.Count(stdout.String(), "over b") != completed {
			t.Errorf("late after %d turns: %v\n%s", completed, err, &stdout)
		}

		c.racers[1].name = "torch on ringrun"
		if _, err := p.race(t.Context(), c, 1); !errors.Is(err, bench.ErrDeadline) {
			t.Errorf("ringrun is late: %v, want ErrDeadline", err)
		}
	}
}

// Peers that train apart are as fast as both together, and fail as one.
func TestApart(t *testing.T) {
	p := &program{line: newStatusLine(&bytes.Buffer{})}
	run := func(err error) func(context.Context, int) (bench.TrainResult, error) {
		return p.apart(func(_ context.Context, peers int) (bench.TrainResult, error) {
			return bench.TrainResult{Size: peers, MedianMS: 2, Rate: 100, Loss: 3}, err
		})
	}
	if got, err := run(nil)(t.Context(), 2); err != nil || got != (bench.TrainResult{Size: 2, MedianMS: 2, Rate: 200, Loss: 3}) {
		t.Errorf("two of 100 samples/s: %+v, %v", got, err)
	}
	if _, err := run(errors.New("tired"))(t.Context(), 2); err == nil || !strings.Contains(err.Error(), "tired") {
		t.Errorf("both fail: error %v", err)
	}
}

func TestVersusTorchFlags(t *testing.T) {
	for args, want := range map[string]string{
		"-contest jump": `-contest: "jump"`,
		"-net tiny":     `-net: "tiny"`,
		"-solver magic": `-solver: "magic"`,
		"-n 0":          `-n: "0"`,
		"-turns 0":      `-turns: "0", expected at least 1`,
		"-time 0s":      `-time: "0s", expected`,
		"-transport x":  `-transport: "x"`,
		"here":          `argument "here"`,

		"-solver rmsprop": "only -contest gorgonia",
	} {
		var stderr bytes.Buffer
		if run(t.Context(), append([]string{"ringbench", "versus-torch"}, strings.Fields(args)...), &bytes.Buffer{}, &stderr) == 0 || !strings.Contains(stderr.String(), want) {
			t.Errorf("%s: %s, want %q", args, stderr.String(), want)
		}
	}
}

// Every net, solver and number of peers that is asked for has its contest.
func TestContests(t *testing.T) {
	f := torchFlags{contests: []string{"gorgonia", "ddp"}, nets: []string{"all"}, solvers: []string{"sgd", "adam"}}
	f.peers, f.peer.Transport = []int{2, 4}, "tcp"
	all := new(program).contests(f, nil)
	if want := len(nets) * 2 * (1 + 2); len(all) != want {
		t.Fatalf("%d contests, want %d", len(all), want)
	}
	if c := all[len(all)-1]; c.task.Solver != "adam" || c.racers[0].peers != 4 || !strings.Contains(c.title, "cmd/charlm") || !strings.HasSuffix(c.title, "tcp") {
		t.Errorf("the last contest is %+v", c)
	}
	f.nets = nil
	if all := new(program).contests(f, nil); len(all) != 6 || len(all[0].task.Widths) != 6 || len(all[2].task.Widths) != 4 {
		t.Errorf("without -net: %+v", all)
	}

	f.contests = []string{"peers"}
	if all := new(program).contests(f, nil); len(all) != 4 || !all[0].racers[1].apart || f.needTorch() {
		t.Errorf("-contest peers: %+v, needs torch: %v", all, f.needTorch())
	}
}
