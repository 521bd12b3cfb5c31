// Package ranks is the peer of a script that was written for torchrun or horovodrun. Such a script has a fixed rank,
// and calls collectives itself. The Python package starts this peer as the script's child, and passes the calls on.
//
//	message.go      what script and peer send each other
//	server.go       the socket, and the order in which requests run
//	ranks.go        joining and leaving the run
//	world.go        which peer has which rank, and groups of ranks
//	collectives.go  the collectives, and the check that all ranks call the same one
//	pieces.go       all-gather and reduce-scatter, whose pieces overlap
//	gradients.go    codecs
//	mail.go         send and receive
//	store.go        the key-value store
//	deadlock.go     ranks that wait for each other
//	seats.go        ranks for the workers of other launchers
//	journal.go      for -recover: the results that a spare needs to catch up
//	keeper.go       for -recover: the process that wakes the spare
package ranks

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/python"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/urfave/cli/v3"
)

// PeerCommand returns the hidden command that the Python package starts.
func PeerCommand() *cli.Command {
	return python.Command("_ranks", func(ctx context.Context, script net.Conn, memory python.Memory) error {
		ignoreSignals()
		p := &peer{memory: memory, outcome: make(chan error, 1), left: make(chan struct{})}
		return newServer(script, memory.Bytes, p).serve(ctx)
	})
}

// ignoreSignals leaves the signals of the process group to the script. Its handlers may still call collectives.
func ignoreSignals() {
	signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
}

// A peer is the part of one script in the run.
type peer struct {
	memory python.Memory
	script atomic.Int64          // the ID of its process
	world  atomic.Pointer[world] // nil until all ranks have met
	seats  seats

	store      store      // in use on rank 0
	storeTurn  sync.Mutex // held during a call of the store, so that the calls arrive in order
	storeCalls uint64     // guarded by storeTurn

	// These are set by join, before world.
	cfg  elastic.Config
	ring elastic.Bare

	// switching is locked while the ranks may change to another ring; see offerSwitch.
	switching sync.Mutex

	// expectsBreak is set when the script has ended, or can go on with other ranks.
	expectsBreak atomic.Bool

	outcome chan error    // what the training function is to return
	left    chan struct{} // closed when elastic.Run has returned
	failure error         // what it has returned
}

// A hello is the input of the request to join.
type hello struct {
	member
	Process int
}

// leastSilence replaces the default of -silence. The loss of a fixed rank ends the run, so it is worth waiting.
const leastSilence = time.Minute

// Silence returns the time after which a silent rank counts as lost.
func Silence(cfg elastic.Config) time.Duration {
	if silence := cfg.Settings().Only("silence")[0]; cfg.Silence == 0 || silence.String() == silence.Default {
		return leastSilence
	}
	return cfg.Silence
}

// GraceEnv names the variable that replaces -grace for such a script, which saves its state itself.
const GraceEnv = "RINGRUN_RANK_GRACE"

// join starts elastic.Run, and returns the script's place when all ranks have met.
func (p *peer) join(ctx context.Context, input []byte) ([]byte, error) {
	var h hello
	if err := json.Unmarshal(input, &h); err != nil {
		return nil, err
	}
	p.script.Store(int64(h.Process))
	h.StoreToken = rand.Text()

	listens := make(chan struct{})
	go func() {
		defer close(p.left)
		p.failure = p.run(ctx, &h, listens)
	}()
	select {
	case <-listens:
	case <-p.left:
		return nil, p.failure
	}

	least := h.Size
	if h.Newcomer {
		least = p.cfg.MinSize
		p.expectsBreak.Store(true)
	}
	place, err := p.meet(ctx, h.member, least, p.cfg.Membership.StartTimeout)
	if err != nil {
		p.leave(err)
	}
	return place, err
}

// run is in the run until leave is called.
func (p *peer) run(ctx context.Context, h *hello, listens chan<- struct{}) error {
	cfg, err := python.Configure(h.Process, p.memory)
	ignoreSignals()
	if err != nil {
		return err
	}

	h.Newcomer = cfg.Membership.Expect <= 1 && !cfg.Membership.Found
	if !h.Newcomer && cfg.Report != nil { // the launcher must know it before this peer listens
		_ = json.NewEncoder(cfg.Report).Encode(event.Event{Kind: event.Fixed, Rank: h.Rank, Count: h.Size})
	}
	if err := checkOptions(cfg); err != nil {
		return err
	}

	cfg.Silence = Silence(cfg)
	if grace, err := time.ParseDuration(os.Getenv(GraceEnv)); err == nil {
		cfg.Grace = grace
	}
	cfg.Membership.Least = cfg.Membership.Expect
	p.cfg = cfg
	p.seats.init(h.member, cfg.Membership.Found)

	return elastic.Run(ctx, cfg, func(ctx context.Context, g *elastic.Group) error {
		p.ring = elastic.BareOf(g)
		elastic.OfferPreview(g, p.serveQuery)
		close(listens)

		select {
		case err := <-p.outcome:
			return err
		case <-p.ring.Draining():
			p.ring.Emit(event.Event{Kind: event.Ending, For: "by SIGTERM"})
			_ = syscall.Kill(int(p.script.Load()), syscall.SIGTERM) // it may have ended already
			return <-p.outcome
		}
	})
}

// checkOptions refuses the options that need ringrun to hold the state or to deal the samples.
func checkOptions(cfg elastic.Config) error {
	option := ""
	switch {
	case cfg.Checkpoint.Dir != "":
		option = "-checkpoint"
	case cfg.Local != 0 && cfg.Local != 1:
		option = "-local"
	case cfg.Audit != "":
		option = "-audit"
	case cfg.Batch == "scale":
		option = "-batch-policy"
	case cfg.Robust == "bound" || cfg.Robust == "median":
		option = "-robust"
	case cmp.Or(cfg.Shares, "auto") != "auto" && cfg.Shares != "even":
		option = "-shares"
	default:
		return nil
	}
	return fmt.Errorf("%s does not apply to a script for torch.distributed or Horovod, which keeps its own state and "+
		"divides its own samples: remove the option, or use ringrun.Replica", option)
}

// serveQuery answers other peers and launchers.
func (p *peer) serveQuery(w http.ResponseWriter, r *http.Request) {
	var answer any
	switch query, world := r.URL.Query(), p.world.Load(); {
	case query.Has(seatQuery):
		answer = p.seats.answer(query)
	case query.Has(activityQuery) && world != nil:
		answer = world.activity()
	case query.Has(storeQuery) && world != nil:
		answer = p.serveStore(world, query.Get(storeQuery))
	default:
		w.WriteHeader(http.StatusNoContent)
		return
	}
	_ = json.NewEncoder(w).Encode(answer) // fails only if the client has gone
}

// ask sends a query to serveQuery of another rank, and decodes its answer.
func (p *peer) ask(ctx context.Context, w *world, rank int, query string, answer any) error {
	const mostBytes = 1 << 20
	read := func(r io.Reader) error { return json.NewDecoder(io.LimitReader(r, mostBytes)).Decode(answer) }
	return p.ring.Ask(ctx, w.peerOf(rank).Addr, query, read)
}

// resize lets the run go on with other numbers of ranks from now on, as hvd.elastic does.
func (p *peer) resize() {
	p.expectsBreak.Store(true)
	p.seats.open()
	p.ring.Emit(event.Event{Kind: event.Resizable})
}

// regroup changes to the newest view, in which the ranks are given out anew.
func (p *peer) regroup(ctx context.Context) ([]byte, error) {
	w := p.world.Load()
	self := w.members[w.rank]
	self.Resizes = true
	return p.meet(ctx, self, p.cfg.MinSize, max(p.cfg.MinWait, leastSilence))
}

// end is the last collective of a script. A rank that has ended still forwards the messages of the others.
func (p *peer) end(ctx context.Context, w *world, r *request) error {
	p.expectsBreak.Store(true)
	_, err := w.all.agree(ctx, call{text: r.text})
	if err == nil {
		p.ring.End()
		w.linger(ctx)
	}
	err = p.explain(ctx, w, err)
	p.leave(err)
	return err
}

// lingerTime bounds the wait of linger.
const lingerTime = 10 * time.Second

// linger waits until all ranks have seen the end. What a peer sends just before it leaves may be lost in a tunnel or a
// relay, and that must not be its part of the last collective.
func (w *world) linger(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lingerTime)
	defer cancel()
	_ = w.all.comm.Barrier(ctx) // a rank that has left has passed it
}

// leave ends elastic.Run, and waits for that.
func (p *peer) leave(outcome error) {
	select {
	case p.outcome <- outcome:
	default:
	}
	<-p.left
}

// execute carries out a request. memory begins with its input, and receives its output.
func (p *peer) execute(ctx context.Context, r *request, memory []byte) result {
	var output []byte
	var err error
	switch r.kind {
	case kindJoin:
		output, err = p.join(ctx, memory[:r.input])
	case kindRegroup:
		output, err = p.regroup(ctx)
	case kindResize:
		p.resize()
	case kindNewcomers:
		ready, same := p.ring.Next()
		output, err = json.Marshal(ready && !same)
	case kindStore:
		output, err = p.useStore(ctx, memory[:r.input])
	case kindEnd:
		err = p.end(ctx, p.world.Load(), r)
	case kindFail:
		p.leave(errors.New(r.text))
	default:
		w := p.world.Load()
		length, err := p.collective(ctx, w, r, memory)
		return result{length: length, err: p.explain(ctx, w, err)}
	}
	return result{length: copy(memory, output), err: err}
}

// report tells the run what the script does, once it is in the run.
func (p *peer) report(tell func(elastic.Bare)) {
	select {
	case <-p.left:
	default:
		if p.world.Load() != nil {
			tell(p.ring)
		}
	}
}
