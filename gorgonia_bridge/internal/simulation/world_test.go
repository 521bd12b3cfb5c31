package simulation

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring/ringtest/memnet"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// A job is what the user asks for.
type job struct {
	program     program
	slots       []int // the number of workers on each host
	epochs      int
	codec       string
	checkpoints bool
	// ballast is the number of further elements in the gradients of Shards, and stateBallast that of bytes in its state.
	ballast, stateBallast int
	// configure may change the options of each worker.
	configure func(*elastic.Config)
}

// A world is one job on its hosts. It stands in for the launcher: it starts workers, hears their reports, and replaces
// those that fail. The test's own goroutine calls its methods, apart from those that say otherwise.
type world struct {
	job
	t      *testing.T
	net    *memnet.Net
	random *rand.Rand
	began  time.Time
	disks  string

	mu      sync.Mutex // guards the fields below, and those of each worker
	workers []*worker
	story   []string
	audit   bytes.Buffer
	// views has what was reported for each number, and newest is the highest number.
	views  map[uint64]reportedView
	newest uint64
	// steps is the most steps that any worker has committed, and steppedAt when that has last grown.
	steps     uint64
	steppedAt time.Time
	saves     int
	isOver    bool // a worker has the final weights
}

type reportedView struct {
	peers []string
	by    *worker
}

// A worker is one process.
type worker struct {
	world     *world
	name      string
	host      int
	sockets   *memnet.Host
	perSample time.Duration
	drain     chan struct{}
	cancel    context.CancelFunc

	id, addr  string // they change when it joins again
	hasState  bool   // under this ID
	steps     uint64
	savedStep uint64        // of its last checkpoint
	resumedAt uint64        // the step of the checkpoint that it has found
	stall     time.Duration // is added to its next pass
	isDrained bool
	isKilled  bool
	hasExited bool
	// isReplaced is set once its slot has gone to another worker.
	isReplaced bool

	weights []float64
	retries uint64
	err     error
}

// stepTime is about how long a step takes.
const stepTime = 1500 * time.Millisecond

func newWorld(t *testing.T, net *memnet.Net, random *rand.Rand, j job) *world {
	w := &world{job: j, t: t, net: net, random: random, began: time.Now(), views: map[uint64]reportedView{}}
	if j.checkpoints {
		w.disks = t.TempDir()
	}
	w.note("%s on hosts with %v workers; codec %q, checkpoints %v, ballast %d, latency %v", j.program.name, j.slots, j.codec, j.checkpoints, j.ballast, net.Latency)

	t.Cleanup(func() {
		w.killAll()
		if t.Failed() || seeds.Told() {
			t.Log("the story:\n" + w.told())
		}
	})
	return w
}

func address(host int) string { return fmt.Sprintf("10.0.0.%d", host+1) }

func (w *world) disk(host int) string { return filepath.Join(w.disks, address(host)) }

// note adds a line to the story. Any goroutine may call it.
func (w *world) note(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.noteLocked(format, args...)
}

func (w *world) noteLocked(format string, args ...any) {
	w.story = append(w.story, fmt.Sprintf("%7.2f ", time.Since(w.began).Seconds())+fmt.Sprintf(format, args...))
}

func (w *world) told() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Join(w.story, "\n")
}

// found starts a worker in each slot, and waits until they train.
func (w *world) found() {
	w.t.Helper()
	size := 0
	for _, workers := range w.slots {
		size += workers
	}

	for host, workers := range w.slots {
		for range workers {
			w.start(host, size)
			w.await("the founder does not listen", time.Second, func() bool { return len(w.addresses()) > 0 })
		}
	}
	w.await("the run does not begin", time.Minute, func() bool { return w.isSettled() || w.hasEnded() })
}

// start starts a worker. It founds the group if no other is running.
func (w *world) start(host, size int) *worker {
	ctx, cancel := context.WithCancel(context.Background())
	join := w.addresses()
	workers := len(w.all(nil))
	k := &worker{
		world: w, name: fmt.Sprintf("p%02d", workers), host: host, sockets: w.net.Host(address(host), ""),
		drain: make(chan struct{}), cancel: cancel,
		perSample: stepTime / batchSize * time.Duration(len(w.slots)) * time.Duration(70+w.random.IntN(60)) / 100,
	}

	cfg := elastic.Config{
		Membership: membership.Config{
			ID: k.name + "-0000", Run: "simulation", Secret: []byte("a secret of the test"),
			Bind: address(host) + ":0", Sockets: k.sockets, Found: len(join) == 0, Join: join,
		},
		Size: size, Codec: w.codec, Drain: k.drain, Audit: "simulation",
		Report: reports{k}, Logger: k.logger(),
	}
	if w.checkpoints {
		cfg.Checkpoint = elastic.Checkpoint{Dir: w.disk(host), Every: 7}
	}
	if w.configure != nil {
		w.configure(&cfg)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.workers = append(w.workers, k)
	w.noteLocked("START %s on %s", k.name, address(host))
	go k.run(ctx, cfg)
	return k
}

func (k *worker) run(ctx context.Context, cfg elastic.Config) {
	w := k.world
	weights, err := w.program.train(ctx, cfg, k)
	k.sockets.Kill()

	w.mu.Lock()
	defer w.mu.Unlock()
	k.hasExited = true
	if k.isKilled {
		return
	}
	if errors.Is(err, elastic.ErrDrained) || errors.Is(err, elastic.ErrOver) {
		err = nil
	}
	k.weights, k.err = weights, err
	w.isOver = w.isOver || weights != nil
	w.noteLocked("  %s exits; has the result: %v; error: %v", k.name, weights != nil, err)
}

// compute is a pass over some samples, after so many steps. The worker's goroutine calls it. It fails if the worker
// was killed, which must then make no further step.
func (k *worker) compute(ctx context.Context, steps uint64, samples int) error {
	w := k.world
	w.mu.Lock()
	if !k.isKilled && steps > w.steps {
		w.steps, w.steppedAt = steps, time.Now()
	}
	k.steps = steps
	took := k.stall + time.Duration(samples)*k.perSample
	k.stall = 0
	w.mu.Unlock()

	select {
	case <-time.After(took):
	case <-ctx.Done():
	}
	return ctx.Err()
}

// save stands for writing the result.
func (k *worker) save() error {
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	if !k.isKilled {
		k.world.saves++
	}
	return nil
}

// logger adds a worker's warnings to the story.
func (k *worker) logger() *zap.Logger {
	encoder := zapcore.NewConsoleEncoder(zapcore.EncoderConfig{MessageKey: "message", EncodeDuration: zapcore.StringDurationEncoder})
	return zap.New(zapcore.NewCore(encoder, zapcore.AddSync(warnings{k}), zap.WarnLevel), zap.Development())
}

type warnings struct{ *worker }

func (k warnings) Write(line []byte) (int, error) {
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	if !k.isKilled {
		k.world.noteLocked("  %s warns: %s", k.name, bytes.TrimSpace(line))
	}
	return len(line), nil
}

type reports struct{ *worker }

func (k reports) Write(line []byte) (int, error) {
	var e event.Event
	if err := json.Unmarshal(line, &e); err != nil {
		return 0, err
	}

	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	if !k.isKilled {
		k.world.hear(k.worker, e)
	}
	return len(line), nil
}

// hear is called with mu held.
func (w *world) hear(k *worker, e event.Event) {
	switch e.Kind {
	case event.Audit:
		w.audit.Write(append(e.Record, '\n'))
		return
	case event.Listening:
		k.id, k.addr, k.hasState = e.ID, e.Addr, false
	case event.HasState:
		k.hasState = true
	case event.Saved:
		k.savedStep = e.Steps
	case event.Restored:
		k.resumedAt = e.Steps
	case event.View:
		if earlier, ok := w.views[e.Epoch]; ok && earlier.by.isRunning() && !slices.Equal(earlier.peers, e.Peers) {
			w.t.Errorf("two groups: view %d is %v for %s, and %v for %s", e.Epoch, earlier.peers, earlier.by.name, e.Peers, k.name)
		}
		w.views[e.Epoch] = reportedView{e.Peers, k}
		w.newest = max(w.newest, e.Epoch)
	}
	w.noteLocked("  %s %s: view %d, step %d %v %s %s", k.name, e.Kind, e.Epoch, max(e.Steps, k.steps), e.Peers, e.Addr, e.Error)
}

// These two methods are called with mu held.

func (k *worker) isRunning() bool { return !k.isKilled && !k.hasExited }

func (k *worker) isMember() bool {
	return k.isRunning() && slices.Contains(k.world.views[k.world.newest].peers, k.id)
}

// all returns the workers for which a condition holds. It is called with mu held, and may be nil.
func (w *world) all(holds func(*worker) bool) []*worker {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(w.workers), func(k *worker) bool { return holds != nil && !holds(k) })
}

// addresses returns where the running workers listen.
func (w *world) addresses() (addrs []string) {
	w.all(func(k *worker) bool {
		if k.isRunning() && k.addr != "" {
			addrs = append(addrs, k.addr)
		}
		return false
	})
	return addrs
}

// progress returns the steps of the run, and when the last one was made.
func (w *world) progress() (steps uint64, at time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.steps, w.steppedAt
}

// isSettled reports whether the newest view is exactly the running workers, and all have the state.
func (w *world) isSettled() bool {
	isUnsettled := func(k *worker) bool { return k.isRunning() && (!k.isMember() || !k.hasState || k.isDrained) }
	return len(w.all(isUnsettled)) == 0 && len(w.all((*worker).isMember)) == len(w.view())
}

// view returns the IDs of the newest view.
func (w *world) view() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.views[w.newest].peers
}

func (w *world) hasEnded() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.isOver || !slices.ContainsFunc(w.workers, (*worker).isRunning)
}

// lookInterval is how often the world looks at its workers.
const lookInterval = 100 * time.Millisecond

// await waits for a condition, and ends the test if that takes too long.
func (w *world) await(otherwise string, limit time.Duration, holds func() bool) {
	w.t.Helper()
	for began := time.Now(); !holds(); time.Sleep(lookInterval) {
		if time.Since(began) > limit {
			w.t.Fatalf("%s within %v", otherwise, limit)
		}
	}
}

// kill ends a worker as SIGKILL does.
func (w *world) kill(k *worker) {
	w.mu.Lock()
	if k.isRunning() {
		k.isKilled = true
		w.noteLocked("KILL %s", k.name)
	}
	w.mu.Unlock()

	k.sockets.Kill()
	k.cancel()
}

// killAll kills all workers, and waits for their goroutines.
func (w *world) killAll() {
	for _, k := range w.all(nil) {
		w.kill(k)
	}
	w.await("killed workers do not end", 5*time.Minute, func() bool {
		return len(w.all(func(k *worker) bool { return !k.hasExited })) == 0
	})
}

// replace starts a worker for each one that was killed or has failed.
func (w *world) replace() {
	lost := w.all(func(k *worker) bool { return (k.isKilled || k.err != nil) && !k.isReplaced })
	for _, k := range lost {
		if w.hasEnded() || len(w.addresses()) == 0 {
			return
		}
		k.isReplaced = true
		w.addOn(k.host)
	}
}
