package agent

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"math"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/journal"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic/event"
)

// A hub connects an agent to its launchers. Every event goes into the journal, from which each launcher is sent what it
// has not seen. So a launcher that was there all the time, one that wakes up and one that attaches are served alike.
//
// Its goroutines may block on a dead connection, and so are not waited for. They end with that connection.
type hub struct {
	// orders carries the requests of all launchers to the agent's loop.
	orders chan *order

	mu         sync.Mutex // guards the fields below, and those of the sessions
	changed    *sync.Cond
	journal    *journal.Journal
	leadership leadership
	sessions   []*session
	greeting   jobs.Greeting
	isClosed   bool
}

// A session is the agent's end of a connection to one launcher.
type session struct {
	contact
	to      io.WriteCloser
	reader  *journal.Reader
	notices []notice

	role       Role // as last sent; "" at first
	hasCompany bool // as last sent
	isCurrent  bool // it has been sent all that it had missed
	owesAlive  bool
	isWriting  bool
	isClosed   bool
}

// A notice is an event for one launcher only. It is sent after the journal's record with that number.
type notice struct {
	after uint64
	event Event
}

// An order is a request with its sender, or the end of a connection.
type order struct {
	Request
	from   *session
	isLast bool
}

const (
	mostBehind = 256 << 10 // bytes; see throttle
	writeBytes = 64 << 10
	flushTime  = 5 * time.Second
)

func newHub(j *journal.Journal, charter jobs.Charter, isLeased bool) *hub {
	h := &hub{orders: make(chan *order, queuedRequests), journal: j}
	h.changed = sync.NewCond(&h.mu)
	h.leadership.isLeased = isLeased
	h.greeting.Charter = charter
	return h
}

// update calls f with the lock held, and then tells the launchers whose role has changed.
func (h *hub) update(f func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f()

	leader := h.leadership.leader()
	for _, s := range h.sessions {
		role := Follows
		switch {
		case leader == &s.contact:
			role = Leads
		case !h.leadership.hears(&s.contact):
			role = Unheard
		}
		hasCompany := h.leadership.hearsOther(&s.contact)
		if role != s.role || hasCompany != s.hasCompany {
			s.role = role
			s.hasCompany = hasCompany
			s.notices = append(s.notices, notice{h.journal.Last(), Event{Kind: EvRole, Role: role, HasCompany: hasCompany}})
		}
	}
	h.changed.Broadcast()
}

// accept serves the launchers that call at the agent's post, until the listener is closed.
func (h *hub) accept(l net.Listener) {
	for {
		conn, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			time.Sleep(longestBeat) // the process may be short of descriptors
			continue
		}
		go h.greet(conn)
	}
}

func (h *hub) greet(conn net.Conn) {
	h.mu.Lock()
	greeting := h.greeting
	h.mu.Unlock()

	// The write completes the handshake first, so a caller without the key gets nothing.
	_ = conn.SetDeadline(time.Now().Add(jobs.CallTimeout))
	if json.NewEncoder(conn).Encode(greeting) != nil {
		conn.Close()
		return
	}
	_ = conn.SetDeadline(time.Time{})

	requests := readRequests(conn)
	if first := <-requests; first.Open != nil {
		h.open(*first.Open, Event{Kind: EvOpened, Lasts: true}, requests, conn)
	} else {
		conn.Close()
	}
}

// open begins a session. answer is its first event.
func (h *hub) open(o Open, answer Event, requests <-chan Request, to io.WriteCloser) {
	answer.Time = time.Now().UnixMilli()
	s := &session{contact: contact{term: o.Term, isLocal: o.IsLocal}, to: to, notices: []notice{{event: answer}}}

	h.update(func() {
		s.reader = h.journal.After(o.After)
		h.greeting.Term = max(h.greeting.Term, o.Term)
		h.sessions = append(h.sessions, s)

		earlier := h.leadership.join(&s.contact)
		if i := slices.IndexFunc(h.sessions, func(old *session) bool { return &old.contact == earlier }); i >= 0 {
			go h.sessions[i].to.Close()
			h.remove(h.sessions[i], false)
		}
	})

	go h.receive(s, requests)
	go h.transmit(s)
}

// receive answers the heartbeats of a session, and passes its other requests on.
func (h *hub) receive(s *session, requests <-chan Request) {
	last := &order{from: s, isLast: true}
	for r := range requests {
		if r.Gone {
			last.Gone = true
			break
		}

		h.update(func() {
			h.leadership.heard(&s.contact)
			s.owesAlive = s.owesAlive || r.Beat
		})
		if !r.Beat {
			h.orders <- &order{Request: r, from: s}
		}
	}
	h.orders <- last
}

// transmit writes to a session until it is closed. It ignores errors: a broken connection also ends the requests.
func (h *hub) transmit(s *session) {
	h.mu.Lock()
	defer h.mu.Unlock()

	var lines []byte
	for !s.isClosed && !h.isClosed {
		lines = h.appendUnsent(lines[:0], s)
		if len(lines) == 0 {
			if s.isWriting {
				s.isWriting = false
				h.changed.Broadcast()
			}
			h.changed.Wait()
			continue
		}

		s.isWriting = true
		h.changed.Broadcast()
		h.mu.Unlock()
		_, _ = s.to.Write(lines)
		h.mu.Lock()
	}
}

func (h *hub) appendUnsent(lines []byte, s *session) []byte {
	add := func(line []byte) { lines = append(append(lines, line...), '\n') }
	if s.owesAlive {
		s.owesAlive = false
		add(encode(Event{Kind: evAlive}))
	}

	for len(lines) < writeBytes && !h.leadership.isBarred(&s.contact) {
		limit := uint64(math.MaxUint64)
		if len(s.notices) > 0 {
			limit = s.notices[0].after
		}
		if line, ok := s.reader.Next(limit); ok {
			add(line)
			continue
		}
		if s.reader.IsStuck() { // the next beat tries again
			s.isCurrent = false
			break
		}
		if len(s.notices) == 0 {
			s.isCurrent = true
			break
		}

		add(encode(s.notices[0].event))
		s.notices = s.notices[1:]
	}
	return lines
}

// record appends an event to the journal.
func (h *hub) record(e Event) {
	h.mu.Lock()
	defer h.mu.Unlock()

	e.Number = h.journal.Last() + 1
	e.Time = time.Now().UnixMilli()
	e.Unattended = e.Kind == EvExited && h.leadership.leader() == nil
	h.journal.Append(classOf(e), encode(e))
	h.changed.Broadcast()
}

func classOf(e Event) journal.Class {
	if e.Kind == EvOutput || e.Kind == EvNote {
		return journal.Output
	}
	if e.Kind != EvReport {
		return journal.Lives
	}

	switch e.reported {
	case event.Audit:
		return journal.Audit
	case event.Step, event.Changed, event.Stalled, event.Spoiled, event.Bounded, event.Outlier, event.Spent, event.Saved,
		event.Slow, event.Recovered, event.Measured:
		return journal.Output // these may come with every step
	}
	return journal.Reports
}

// throttle waits while a launcher is there but reads slowly, as when its output goes to a pager. Such a launcher loses
// no line. One that is silent or still catching up does not hold up the workers.
func (h *hub) throttle() {
	isSlow := func(s *session) bool {
		s.isCurrent = s.isCurrent && h.leadership.hears(&s.contact)
		return s.isCurrent && s.reader.Behind() > mostBehind
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	for slices.ContainsFunc(h.sessions, isSlow) {
		h.changed.Wait()
	}
}

// tell sends an event to one launcher.
func (h *hub) tell(s *session, e Event) {
	h.update(func() { s.notices = append(s.notices, notice{h.journal.Last(), e}) })
}

// mayStart reports whether a launcher may start a worker. The initial workers are the first launcher's to start, even
// if another has attached meanwhile.
func (h *hub) mayStart(s *session, start Start) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !s.isClosed && (s.role == Leads || !start.Follows)
}

// end removes a session; see leadership.leave.
func (h *hub) end(s *session, isGone bool) (hasEnded bool) {
	h.update(func() { hasEnded = !s.isClosed && h.remove(s, isGone) })
	return hasEnded
}

func (h *hub) remove(s *session, isGone bool) (hasEnded bool) {
	s.isClosed = true
	h.sessions = slices.DeleteFunc(h.sessions, func(other *session) bool { return other == s })
	return h.leadership.leave(&s.contact, isGone)
}

// bar sets leadership.barred. If that launcher has come through a relay, the relay is ended, since package slurm would
// take it for an agent that has workers.
func (h *hub) bar(term uint64) {
	h.update(func() {
		h.leadership.barred = term
		for _, s := range h.sessions {
			if _, isRelayed := s.to.(net.Conn); isRelayed && h.leadership.isBarred(&s.contact) {
				go s.to.Close()
			}
		}
	})
}

// keepTime counts the beats. It does not depend on the agent's loop, which may be busy for long.
func (h *hub) keepTime(ctx context.Context, beat time.Duration) {
	for range proc.Ticks(ctx, beat) {
		h.update(func() { h.leadership.beat(beat) })
	}
}

// An attendance describes the launchers of an agent at one moment.
type attendance struct {
	isLed    bool
	sessions int
	unheard  time.Duration
	isOnDisk bool // a launcher can read the journal after the agent has exited
}

func (h *hub) attendance() attendance {
	h.mu.Lock()
	defer h.mu.Unlock()
	return attendance{h.leadership.leader() != nil, len(h.sessions), h.leadership.unheard, h.journal.IsOnDisk()}
}

func (h *hub) charter() jobs.Charter {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.greeting.Charter
}

// setCharter changes the charter that callers get.
func (h *hub) setCharter(c jobs.Charter) { h.update(func() { h.greeting.Charter = c }) }

// close gives the launchers that are there some time to take the last events.
func (h *hub) close() {
	isLate := false
	late := time.AfterFunc(flushTime, func() { h.update(func() { isLate = true }) })
	defer late.Stop()
	isBusy := func(s *session) bool {
		return h.leadership.hears(&s.contact) && (s.isWriting || s.reader.Behind() > 0)
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	for !isLate && slices.ContainsFunc(h.sessions, isBusy) {
		h.changed.Wait()
	}
	h.isClosed = true
	h.changed.Broadcast()
	h.journal.Close()
}
