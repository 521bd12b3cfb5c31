package ranks

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"sync"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
)

// A server reads the script's requests, and runs each in a goroutine. It never waits for one.
type server struct {
	conn   io.ReadWriter
	memory []byte
	peer   *peer

	// These belong to the goroutine that reads.
	tails   map[int]chan struct{} // by group: closed when its last collective has ended
	pieces  map[int]*piece        // by group: its last collective, if that is a piece
	journal *journal              // nil while the script has no spare
	last    uint64                // the number of the last request
	steps   uint64

	// writing is held while a region or the socket is written.
	writing sync.Mutex
	deaths  int // how many processes the script has lost; their requests get no answer

	mu      sync.Mutex
	running map[uint64]*wait
}

func newServer(conn io.ReadWriter, memory []byte, p *peer) *server {
	return &server{conn: conn, memory: memory, peer: p, tails: map[int]chan struct{}{}, pieces: map[int]*piece{}, running: map[uint64]*wait{}}
}

// serve returns when the script and its spare are gone.
func (s *server) serve(ctx context.Context) error {
	in := bufio.NewReader(s.conn)
	for {
		r, err := readRequest(in)
		if err != nil {
			return nil // the launcher reports how the script has ended
		}
		if r.steps > s.steps {
			s.steps = r.steps
			s.peer.report(func(ring elastic.Bare) { ring.SetSteps(r.steps) })
		}

		switch {
		case r.kind == kindBlocked:
			s.blocked(ctx, r.number)
		case r.kind == kindForget:
			s.forget(r)
		case r.kind == kindResume:
			s.resume(r)
		case r.kind == kindFail:
			s.start(ctx, r)
		case r.number <= s.last:
			s.replay(r)
		default:
			s.last = r.number
			s.start(ctx, r)
		}
	}
}

func (s *server) region(r *request) []byte { return s.memory[r.at : r.at+r.size] }

// start runs a new request.
func (s *server) start(ctx context.Context, r *request) {
	e := &entry{request: r, memory: s.region(r), done: make(chan struct{})}
	if s.journal != nil {
		s.journal.add(e)
	}

	waiting := &wait{Text: r.text}
	run := s.schedule(ctx, e, waiting)
	s.setRunning(r.number, waiting)

	deaths := s.deaths
	go func() {
		res := run()
		s.setRunning(r.number, nil)
		e.finish(res)
		s.answer(r, e, deaths)
	}()
}

// schedule gives a request its place among the others, and returns the function that carries it out.
func (s *server) schedule(ctx context.Context, e *entry, waiting *wait) func() result {
	r, p := e.request, s.peer
	if r.kind == kindSend || r.kind == kindReceive {
		w := p.pinWorld()
		await := w.post(r, e.memory, waiting)
		return func() result {
			res := await()
			res.err = p.explain(ctx, w, res.err)
			return res
		}
	}

	if r.kind == kindLate {
		s.mu.Lock()
		overdue := s.running[uint64(r.tag)]
		s.mu.Unlock()
		return func() result {
			output, err := json.Marshal(p.lateRanks(ctx, overdue))
			return result{length: copy(e.memory, output), err: err}
		}
	}

	if r.kind.isPiece() {
		return s.schedulePiece(ctx, e, waiting)
	}

	var before chan struct{}
	if r.kind.isCollective() {
		before = s.tails[r.group]
		s.tails[r.group] = e.done
		delete(s.pieces, r.group)
		p.world.Load().countCollective(r.group, waiting)
	}
	return func() result {
		if before != nil {
			<-before
		}
		return p.execute(ctx, r, e.memory)
	}
}

// schedulePiece is schedule for a piece. The pieces of one collective overlap, but end in their order.
func (s *server) schedulePiece(ctx context.Context, e *entry, waiting *wait) func() result {
	r, p, own := e.request, s.peer, newPiece()
	before, previous := s.tails[r.group], s.pieces[r.group]
	s.tails[r.group], s.pieces[r.group] = e.done, own
	if r.tag == 0 {
		previous = nil
		p.world.Load().countCollective(r.group, waiting)
	}

	return func() result {
		if previous != nil {
			<-previous.started
			defer func() { <-before }()
		} else if before != nil {
			<-before
		}

		w := p.world.Load() // only now, since an earlier collective may have switched the ring
		length, err := own.run(ctx, w.group(r.group), previous, r, e.memory)
		return result{length: length, err: p.explain(ctx, w, err)}
	}
}

// setRunning records that a request has begun, or with nil that it has ended.
func (s *server) setRunning(number uint64, waiting *wait) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if waiting != nil {
		s.running[number] = waiting
	} else if ended := s.running[number]; ended != nil {
		ended.over.Store(true)
		delete(s.running, number)
	}

	switch {
	case len(s.running) == 0:
		s.peer.report(func(ring elastic.Bare) { ring.SetPhase(elastic.Computing) })
	case len(s.running) == 1 && waiting != nil:
		s.peer.report(func(ring elastic.Bare) { ring.SetPhase(elastic.Reducing) })
	}
}

// answer gives the script the result of an entry, unless the process that has asked has died since.
func (s *server) answer(r *request, e *entry, deaths int) {
	s.writing.Lock()
	defer s.writing.Unlock()
	if deaths != s.deaths {
		return
	}

	res := e.result
	switch {
	case res.err != nil:
		res.length = copy(s.memory[r.at:r.at+leastRegion], res.err.Error())
	case r != e.request: // a spare repeats it
		copy(s.region(r), e.output[:res.length])
	}
	_, _ = s.conn.Write(res.encode(r.number)) // serve notices a script that is gone
}

// blocked notes for which request the script waits.
func (s *server) blocked(ctx context.Context, number uint64) {
	s.mu.Lock()
	waiting := s.running[number]
	s.mu.Unlock()

	if w := s.peer.world.Load(); waiting != nil && w != nil {
		w.progress.blocked.Store(waiting)
		if w.rank == 0 {
			go s.peer.watchDeadlock(ctx, w, waiting)
		}
	}
}

// forget handles the news of a new spare. A tag of 0 means that there is none.
func (s *server) forget(r *request) {
	switch {
	case r.tag == 0 && r.number > s.last:
		s.journal = nil
	case s.journal == nil:
		s.journal = newJournal()
	default:
		s.journal.forget(r.number, r.text)
	}
}

// resume turns from a script that has died to its spare.
func (s *server) resume(r *request) {
	s.peer.script.Store(int64(r.other))
	s.peer.report(func(ring elastic.Bare) {
		ring.SetProcess(r.other)
		ring.Emit(event.Event{Kind: event.Replaced, Steps: s.steps, For: r.text})
	})

	s.writing.Lock()
	defer s.writing.Unlock()
	s.deaths++
	for _, busy := range s.journal.unfinished() {
		_, _ = s.conn.Write(encodeBusy(busy)) // as in answer
	}
	_, _ = s.conn.Write(result{length: int(s.last)}.encode(0)) // as in answer
}

// replay answers a request that an earlier process of the script has made already.
func (s *server) replay(r *request) {
	e, remark := s.journal.find(r, s.region(r)[:r.input])
	if remark != "" {
		s.peer.report(func(ring elastic.Bare) { ring.Emit(event.Event{Kind: event.Replaced, Steps: s.steps, For: remark}) })
	}

	deaths := s.deaths
	go func() {
		<-e.done
		s.answer(r, e, deaths)
	}()
}
