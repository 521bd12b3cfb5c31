package rendezvous

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/membership"
)

const (
	// beat is the time between two reports, and between two ticks of the machine.
	beat = 200 * time.Millisecond
	// lingerTime is how long the others get to fetch the verdict, and then again the launchers that wait for room.
	lingerTime = time.Second
	leaveTime  = 3 * time.Second

	mostMessageBytes = 1 << 20
)

// A session lasts for as long as a launcher is in the group under one ID.
type session struct {
	cfg         Config
	node        *membership.Node
	isFounder   bool
	startedAt   time.Time
	invitations chan string // holds the address in one invitation
	background  sync.WaitGroup

	mu      sync.Mutex // guards these two
	machine machine
	nodeErr error // why no further view will come

	// These belong to the goroutine that calls run.
	started    int         // the number of the last round for which Train was called
	stop       chan string // of that call, with room for its one reason; nil once it has returned
	exits      chan exit
	silentView uint64 // the last view in which the user was told of silent hosts
}

// An exit is what Config.Train has returned.
type exit struct {
	result Result
	err    error
}

func newSession(cfg Config) *session {
	s := &session{cfg: cfg, invitations: make(chan string, 1), exits: make(chan exit)}
	s.machine = machine{Rules: cfg.Rules, self: cfg.Host + "-" + runs.RandomHex(4), workers: cfg.Workers, newMaster: s.newMaster}
	return s
}

// run joins the group by the deadline, and stays until the run has ended, or this launcher gives up or is left out.
func (s *session) run(ctx context.Context, contacts []string, deadline time.Time) error {
	if err := s.start(ctx, contacts, deadline); err != nil {
		return err
	}
	defer s.node.Close()

	if s.isFounder {
		if err := s.awaitInvitation(ctx); err != nil {
			return err
		}
	}
	view, err := s.awaitAdmission(ctx, deadline)
	if errors.As(err, new(*membership.EndedError)) {
		return s.explain(err)
	}
	if err != nil {
		return rejoin{error: err}
	}

	verdict, err := s.takePart(ctx, view)
	if err != nil {
		leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveTime)
		defer cancel()
		_ = s.node.Leave(leaving) // otherwise the others find the port closed
		return s.explain(err)
	}

	// The field Steps carries the outcome to the launchers that get no order.
	time.Sleep(lingerTime)
	s.node.Finish(membership.End{Group: view.Group, Epoch: s.machine.view, Steps: uint64(verdict.Outcome)})
	time.Sleep(lingerTime)
	if verdict.Outcome != Finished {
		return errors.New(verdict.Cause)
	}
	return nil
}

// explain turns the error that has ended a session into its result.
func (s *session) explain(err error) error {
	ended, hasEnded := errors.AsType[*membership.EndedError](err)
	switch {
	case errors.Is(err, membership.ErrExcluded):
		s.cfg.Note("the run has continued without this host: joining it again")
		return rejoin{err, s.node.Others()}
	case !hasEnded:
		return err
	case s.started == 0 && time.Since(s.startedAt) < slowAdmission:
		// That may be the previous command of a shell script, whose success is not that of this one.
		return rejoin{error: errors.New("the run had ended before this host arrived")}
	case Outcome(ended.Steps) != Finished:
		return errors.New("the run has ended unfinished; the launchers of the other hosts have printed the cause")
	}
	s.cfg.Note("the other hosts report that the run has finished")
	return nil
}

// takePart drives the machine until it has a verdict. When it returns, this host has no ranks.
func (s *session) takePart(ctx context.Context, first membership.View) (verdict *Result, err error) {
	s.mu.Lock()
	s.machine.idleSince = time.Now()
	s.mu.Unlock()
	s.setView(first)

	// After a signal the launcher stays in the group, so that no round begins while its ranks still save.
	talking, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer s.background.Wait()
	defer cancel()
	s.background.Go(func() { s.followViews(talking, first) })
	if !s.isFounder {
		s.background.Go(func() { s.invite(talking, first.Group) })
	}

	ticker := time.NewTicker(beat)
	defer ticker.Stop()
	for verdict == nil && err == nil {
		select {
		case <-ticker.C:
			verdict, err = s.step()
		case e := <-s.exits:
			s.stop = nil
			if err = cmp.Or(context.Cause(ctx), e.err); err == nil {
				s.mu.Lock()
				s.machine.ranksEnded(e.result, time.Now())
				s.mu.Unlock()
			}
		case addr := <-s.invitations:
			if s.started == 0 {
				err = s.accept(addr)
			}
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}

	if s.stop != nil {
		if ctx.Err() == nil {
			s.stopRanks("this host is no longer part of the run")
		}
		<-s.exits
	}
	return verdict, err
}

// step ticks the machine, and starts or stops the ranks as it demands.
func (s *session) step() (verdict *Result, err error) {
	s.mu.Lock()
	silent, err := s.machine.tick(time.Now())
	err = cmp.Or(s.nodeErr, err)
	state := s.machine.report()
	verdict = s.machine.verdict
	s.mu.Unlock()

	if verdict != nil {
		return verdict, nil
	}
	if err != nil {
		return nil, err
	}

	if len(silent) > 0 && s.silentView != state.View {
		s.silentView = state.View
		s.cfg.Note("no message from %s: the run continues only if a majority of its hosts agrees", nameHosts(silent))
		s.node.Renew(state.View)
	}
	if state.IsRunning && state.Round.Number > s.started {
		s.startRanks(state.Round)
	}
	if state.StopCause != "" {
		s.stopRanks(state.StopCause)
	}
	return nil, nil
}

func (s *session) startRanks(round Round) {
	stop := make(chan string, 1)
	s.stop = stop
	s.started = round.Number
	s.background.Go(func() {
		result, err := s.cfg.Train(round, stop)
		s.exits <- exit{result, err}
	})
}

func (s *session) stopRanks(cause string) {
	select {
	case s.stop <- cause:
	default: // there are no ranks, or a reason is waiting
	}
}

// followViews passes the views on to the machine, and sends reports to the leader of each.
func (s *session) followViews(ctx context.Context, view membership.View) {
	for {
		inView, cancel := context.WithCancel(ctx)
		if leader := view.Peers[0]; leader.ID != s.node.ID() {
			s.background.Go(func() { s.sendReports(inView, leader.Addr) })
		}

		next, err := s.node.Next(ctx, view.Epoch)
		cancel()
		if err != nil {
			s.mu.Lock()
			s.nodeErr = err
			s.mu.Unlock()
			return
		}
		view = next
		s.setView(view)
	}
}

func (s *session) setView(view membership.View) {
	var members []string
	for _, p := range view.Peers {
		members = append(members, p.ID)
	}

	s.mu.Lock()
	s.machine.setView(view.Epoch, members, time.Now())
	s.mu.Unlock()

	switch cfg := s.cfg; {
	case len(members) < cfg.Least:
		cfg.Note("the run has %s, and waits up to %v until there are %d; others can join at %s", nameHosts(members), cfg.JoinTimeout, cfg.Least, s.node.Addr())
	case len(members) < cfg.Most:
		cfg.Note("the run has %s, and waits %v for more; others can join at %s", nameHosts(members), cfg.LastCall, s.node.Addr())
	default:
		cfg.Note("the run has %s", nameHosts(members))
	}
}

// sendReports exchanges reports for orders until ctx ends. The machine notices if that keeps failing.
func (s *session) sendReports(ctx context.Context, leaderAddr string) {
	client, err := s.node.ControlClient()
	if err != nil {
		panic(err) // the node serves requests with the same keys
	}

	for range proc.Ticks(ctx, beat) {
		s.mu.Lock()
		state := s.machine.report()
		s.mu.Unlock()

		var answer order
		asking, cancel := context.WithTimeout(ctx, s.cfg.Silence/2)
		err := post(asking, client, leaderAddr+"/report", state, &answer)
		cancel()
		if err == nil {
			s.mu.Lock()
			s.machine.obey(answer, time.Now())
			s.mu.Unlock()
		}
	}
}

func (s *session) serveReport(w http.ResponseWriter, r *http.Request) {
	var state report
	if err := decode(r.Body, &state); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	s.mu.Lock()
	answer := s.machine.answer(state, time.Now())
	s.mu.Unlock()
	_ = json.NewEncoder(w).Encode(answer) // fails only if the client has gone
}

// post sends a message to host:port/path, and decodes the answer unless that is nil.
func post(ctx context.Context, client *http.Client, target string, message, answer any) error {
	body, _ := json.Marshal(message) // of strings and numbers
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+target, bytes.NewReader(body))
	if err != nil {
		return err
	}

	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if answer == nil {
		return nil
	}
	return decode(response.Body, answer)
}

func decode(body io.Reader, message any) error {
	text, err := io.ReadAll(io.LimitReader(body, mostMessageBytes))
	if err != nil {
		return err
	}
	return json.Unmarshal(text, message)
}

// newMaster chooses the ports of rank 0. They lie below those that Linux assigns itself, so they stay free while the
// script loads. They change with each round, so that a late rank of an earlier round does not find this one.
func (s *session) newMaster() Master {
	const lowest, count, tries = 20000, 9000, 100
	bind, _, _ := net.SplitHostPort(s.cfg.Bind)
	host, _, _ := net.SplitHostPort(s.node.Addr())

	port := 0
	for range tries { // after these, rank 0 reports the error
		port = lowest + rand.IntN(count)
		if IsFree(bind, port) && IsFree(bind, port+1) {
			break
		}
	}
	return Master{Host: host, FounderPort: cmp.Or(s.cfg.FounderPort, port), StorePort: port + 1}
}

// IsFree reports whether a process could listen at a TCP port of an address of this host.
func IsFree(host string, port int) bool {
	listener, err := net.Listen("tcp", net.JoinHostPort(host, strconv.Itoa(port)))
	if err == nil {
		listener.Close()
	}
	return err == nil
}
