// Package report makes the scaling study of ringbench report, and compares two results for ringbench compare.
//
//	measure.go  runs a program under ringrun, and reads the time of a step and of its phases from ringrun status
//	page.go     summarizes the measurements, with the prediction of package plan, in one HTML file
//	compare.go  says which differences between two sets of measurements are more than chance
package report

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/elastic"
)

// The two kinds of scaling: the batch of all peers together stays the same, or that of each.
const (
	Strong = "strong"
	Weak   = "weak"
)

// A Measurement is the steady state of one run. Its times are those of a step, and means over the peers.
type Measurement struct {
	Scaling     string  `json:"scaling"`
	Peers       int     `json:"np"`
	Hosts       int     `json:"hosts"`
	StepMS      float64 `json:"step_ms"`
	ComputingMS float64 `json:"computing_ms"`
	ReducingMS  float64 `json:"reducing_ms"` // that the backward pass does not hide, with the wait for slower peers
	ApplyingMS  float64 `json:"applying_ms"`
	Sent        float64 `json:"sent"` // bytes, by a peer

	Link *elastic.StatusLink `json:"link,omitempty"`
}

// A Run says what to measure.
type Run struct {
	Ringrun string        // the launcher's path
	Args    []string      // further options for it, the program and its arguments
	Time    time.Duration // how long to watch at least
}

const (
	leastSteps = 20 // to watch
	pollTime   = 100 * time.Millisecond
	patience   = 10 * time.Minute // for the start, and for a step
)

// A log keeps the end of what a launcher prints, and the address at which its run listens.
type log struct {
	mu   sync.Mutex // guards both
	tail []byte
	addr string
}

var listening = regexp.MustCompile(`listening; .*? -join (\S+) `)

func (l *log) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.tail = append(l.tail[max(0, len(l.tail)-1000):], b...)
	if found := listening.FindSubmatch(l.tail); found != nil && l.addr == "" {
		l.addr = string(found[1])
	}
	return len(b), nil
}

// Measure starts the program on some peers, watches it once it has warmed up, and stops it.
func (r Run) Measure(ctx context.Context, scaling string, peers int) (Measurement, error) {
	env := append(os.Environ(), fmt.Sprintf("RINGRUN_SECRET=%x", rand.Text()))
	policy := map[string]string{Strong: "constant", Weak: "scale"}[scaling]
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	launcher, out := exec.CommandContext(running, r.Ringrun, append([]string{"-n", strconv.Itoa(peers), "-batch-policy", policy, "-restart", "never"}, r.Args...)...), new(log)
	launcher.Env, launcher.Stdout, launcher.Stderr, launcher.WaitDelay = env, out, out, 30*time.Second
	launcher.Cancel = func() error { return launcher.Process.Signal(syscall.SIGTERM) }
	if err := launcher.Start(); err != nil {
		return Measurement{}, err
	}
	var ended sync.WaitGroup
	ended.Go(func() {
		stop(cmp.Or(launcher.Wait(), errors.New("the program has ended before it was measured: let it train longer")))
	})
	first, last, err := r.watch(running, out, env, peers)
	stop(nil)
	if ended.Wait(); err != nil {
		lines := strings.Split(strings.TrimSpace(string(out.tail)), "\n")
		return Measurement{}, fmt.Errorf("ringrun -n %d: %w\n%s", peers, err, strings.Join(lines[max(0, len(lines)-4):], "\n"))
	}
	return between(scaling, first, last)
}

// watch returns two looks at all peers: one after they have warmed up, and one after the time of the run.
func (r Run) watch(ctx context.Context, out *log, env []string, peers int) (first, last []elastic.Status, err error) {
	var steps uint64 // that all peers have made
	for _, next := range []struct {
		after time.Duration
		steps uint64
	}{{0, 1}, {r.Time / 4, leastSteps / 4}, {r.Time, leastSteps}} {
		if first = last; first != nil {
			steps = slices.MaxFunc(first, bySteps).Steps // peers do not answer at the same moment
		}
		for goal, moved := steps+next.steps, time.Now().Add(next.after); steps < goal; next.after = pollTime {
			select {
			case <-ctx.Done():
				return nil, nil, context.Cause(ctx)
			case <-time.After(next.after):
			}
			switch last, err = r.status(ctx, out, env); {
			case len(last) > peers:
				return nil, nil, fmt.Errorf("the run has %d peers: set the number of peers only with ringbench's -n", len(last))
			case len(last) == peers && slices.MinFunc(last, bySteps).Steps > steps:
				steps, moved = slices.MinFunc(last, bySteps).Steps, time.Now()
			case time.Since(moved) > patience:
				return nil, nil, errors.Join(fmt.Errorf("no training step with all peers was completed within %v", patience), err)
			}
		}
	}
	return first, last, nil
}

func bySteps(a, b elastic.Status) int { return cmp.Compare(a.Steps, b.Steps) }

// status returns what ringrun status says, by rank, or nothing before the run listens.
func (r Run) status(ctx context.Context, out *log, env []string) (all []elastic.Status, err error) {
	out.mu.Lock()
	ask, known := exec.CommandContext(ctx, r.Ringrun, "status", "-json", out.addr), out.addr != ""
	out.mu.Unlock()
	if ask.Env = env; !known {
		return nil, nil
	}
	text, err := ask.Output()
	for d := json.NewDecoder(bytes.NewReader(text)); err == nil && d.More(); {
		all = append(all, elastic.Status{})
		err = d.Decode(&all[len(all)-1])
	}
	if err != nil {
		return nil, fmt.Errorf("ringrun status: %w", err)
	}
	slices.SortFunc(all, func(a, b elastic.Status) int { return a.Rank - b.Rank })
	return all, nil
}

// between returns the measurement that two looks at the same peers give.
func between(scaling string, first, last []elastic.Status) (Measurement, error) {
	m := Measurement{Scaling: scaling, Peers: len(last), Link: last[0].Link}
	hosts := map[string]bool{}
	for i, b := range last {
		a := first[i]
		if a.ID != b.ID || a.Epoch != b.Epoch || b.Steps <= a.Steps {
			return m, fmt.Errorf("%d peers: the view has changed during the measurement, as when a peer joins or leaves", len(last))
		}
		each := 1 / float64(b.Steps-a.Steps) / float64(len(last))
		spent := func(p elastic.Phase) float64 { return 1e3 * each * (b.Spent[p] - a.Spent[p]) }
		m.StepMS += 1e3 * each * (b.Uptime - a.Uptime)
		m.ComputingMS += spent(elastic.Computing)
		m.ReducingMS += spent(elastic.Reducing)
		m.ApplyingMS += spent(elastic.Applying)
		m.Sent += each * float64(b.Sent-a.Sent)
		hosts[b.Host] = true
	}
	m.Hosts = len(hosts)
	return m, nil
}
