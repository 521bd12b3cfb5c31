package elastic

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"net/http"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring/shm"
)

// This file lets a worker call Run several times, as for the folds of a cross-validation. Each call is a training,
// numbered from 1. The environment describes only the first. The peers that complete one training form the group of
// the next; see membership.Meeting.

var errTwice = errors.New("elastic: Run is called while another call is in progress, but a worker that a launcher has started " +
	"can be in only one training at a time: end the first training before the next begins")

// workerHistory is the history of this process, if a launcher has started it.
var workerHistory history

// A history is what a worker keeps from one training for the next.
type history struct {
	mu        sync.Mutex          // guards the fields below
	busy      bool                // a training is in progress
	failures  []int               // for each training that has failed on the only worker, how many were complete before it
	completed int                 // the number of trainings that this peer has completed
	meeting   *membership.Meeting // leads to the next group; nil before the second training
	refusal   error               // why this peer takes part in no further training, or nil
	release   func()              // frees the shared model of the last training; may be nil

	// begun has, for each checkpoint directory, the checkpoint.Lineage.Begun of the first training that used it.
	begun map[string]string
}

// A training is one call of Run.
type training struct {
	history *history            // nil if the call is independent of other calls
	number  int                 // 0 for the first training, which events and records do not number
	meeting *membership.Meeting // nil for the first training
	group   *Group              // nil until this peer has joined

	// askedToLeave is set by ringrun drain.
	askedToLeave atomic.Bool
}

// beginTraining adapts cfg to the next training of this process, or reports why there can be none. After a nil error
// the caller must call end.
func beginTraining(cfg *Config) (*training, error) {
	h := cfg.history
	if h == nil {
		return new(training), nil
	}
	h.mu.Lock()
	t, err := h.begin(cfg)
	h.mu.Unlock()

	if err != nil {
		_ = json.NewEncoder(cfg.Report).Encode(notJoined(err, true)) // the launcher may be gone
	}
	return t, err
}

// begin is called with mu held.
func (h *history) begin(cfg *Config) (*training, error) {
	switch {
	case h.busy && cfg.launched:
		return nil, errTwice
	case h.busy: // a launcher's only worker can found several groups at once
		return new(training), nil
	case h.refusal != nil:
		return nil, h.refusal
	case h.completed > 0 && isClosed(cfg.Drain):
		return nil, errNoMoreTraining
	}

	h.busy = true
	t := &training{history: h}
	cfg.Checkpoint.Dir = h.checkpointDir(cfg.Checkpoint.Dir)
	if h.completed == 0 {
		return t, nil
	}

	if h.release != nil {
		h.release()
		h.release = nil
	}
	t.number = h.completed + 1
	t.meeting = h.meeting
	t.meeting.Configure(&cfg.Membership)
	cfg.training = t.number
	cfg.Size = cfg.Membership.Expect
	cfg.Membership.ID = freshID(cmp.Or(cfg.Membership.ID, "peer")) + fmt.Sprintf("%04x", t.number)
	return t, nil
}

var errNoMoreTraining = fmt.Errorf("%w: this peer has left the run, so it takes part in no further training", ErrDrained)

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// checkpointDir returns the directory for the checkpoints of the next training. If an earlier training has used dir, that
// is a subdirectory. Its name changes with each start from scratch, so that a resumed run does not find the later
// trainings of a run before that.
//
// The call after a failure may repeat that training or begin another, so it gets a name of its own too.
func (h *history) checkpointDir(dir string) string {
	origin, used := h.begun[dir]
	if dir == "" || !used {
		return dir
	}

	if len(h.failures) > 0 {
		origin += fmt.Sprint(h.failures)
	}
	name := fmt.Sprintf("training-%d", h.completed+1)
	if origin != "" {
		name += fmt.Sprintf("-%08x", crc32.ChecksumIEEE([]byte(origin)))
	}
	return filepath.Join(dir, name)
}

// notJoined returns the event for a training that this peer does not join because of err. again is set if the process
// has trained before.
func notJoined(err error, again bool) event.Event {
	late := errors.Is(err, ErrOver) || errors.Is(err, membership.ErrOtherTraining)
	if again && (late || errors.Is(err, ErrDrained)) {
		return event.Event{Kind: event.Skips, Late: late, Error: err.Error()}
	}

	e := failure(err)
	e.Final = e.Final || late
	return e
}

// join connects to the other peers. A drain ends the wait for the peers of a later training.
func (t *training) join(ctx context.Context, cfg Config, arena *shm.Arena) (*session.Session, error) {
	if t.meeting == nil {
		return session.Join(ctx, cfg.session(), arena)
	}

	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		select {
		case <-cfg.Drain:
			cancel()
		case <-ctx.Done():
		}
	})

	sess, err := session.Join(ctx, cfg.session(), arena)
	if err != nil && isClosed(cfg.Drain) {
		return nil, errNoMoreTraining
	}
	return sess, err
}

// control returns the peer's HTTP handler. It adds one route to those of the inspector:
//
//	POST /meeting   reports the peers that will not come to this training: ?training=…&gone=…&gone=…&begun=true
func (t *training) control(in *inspector) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		route := r.Method + " " + r.URL.Path
		query := r.URL.Query()
		number, _ := strconv.Atoi(query.Get("training")) // 0 if it is missing

		switch {
		case route == "POST /drain" && in.group.Load() != nil:
			t.askedToLeave.Store(true)
			in.ServeHTTP(w, r)
		case number != t.number && (route == "POST /over" || route == "POST /expect" || route == "POST /meeting"):
			http.Error(w, "this peer is in another training", http.StatusConflict)
		case route == "POST /meeting" && t.meeting != nil:
			t.meeting.Update(query["gone"], query.Get("begun") == "true")
			if g := in.group.Load(); g != nil && query.Get("begun") != "true" {
				t.lowerExpected(g)
			}
			w.WriteHeader(http.StatusAccepted)
		default:
			in.ServeHTTP(w, r)
		}
	})
}

// lowerExpected keeps a founder from waiting for a peer that has died just after the meeting.
func (t *training) lowerExpected(g *Group) {
	g.node().Expect(t.meeting.Expected())

	g.mu.Lock()
	defer g.mu.Unlock()
	g.notify()
}

// end records the outcome of the training. err is the result of Run.
func (t *training) end(cfg Config, err error) {
	h, g := t.history, t.group
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.busy = false

	// The only worker of a run needs no agreement with others, so its program may stop or retry as it likes.
	alone := !cfg.launched && cfg.Size == 1 && (g == nil || len(g.newestView().Peers) <= 1)
	signalled := cfg.signals != nil && isClosed(cfg.signals.drain)
	switch {
	case g == nil && t.meeting == nil: // the program may try to join again
	case t.askedToLeave.Load() || signalled:
		h.refusal = errNoMoreTraining
	case alone && g == nil: // the next call repeats this training
	case alone && err != nil:
		h.failures = append(h.failures, h.completed)
		h.noteCheckpoints(g)
	case g == nil || (err != nil && !errors.Is(err, ErrDrained)):
		h.refusal = fmt.Errorf("elastic: training %d has failed on this peer, so it takes part in no further training: %w", h.completed+1, err)
	case g.ending.Late != nil:
		h.refusal = fmt.Errorf("%w, so it takes part in no further training", ErrOver)
	case !g.Complete() && !alone:
		h.refusal = errNoMoreTraining
	default:
		h.complete(g)
	}
}

// complete prepares the training after g's. It is called with mu held.
func (h *history) complete(g *Group) {
	h.completed++
	h.meeting = g.node().NextMeeting(g.lastOrCurrent().view)
	h.release = g.lateRelease
	h.noteCheckpoints(g)
}

// noteCheckpoints records that g has used its checkpoint directory. It is called with mu held.
func (h *history) noteCheckpoints(g *Group) {
	if h.begun == nil {
		h.begun = map[string]string{}
	}
	h.begun[g.cfg.Checkpoint.Dir] = g.disk.begun
}
