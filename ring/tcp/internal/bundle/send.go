package bundle

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// smallBytes is the largest body that is sent on the first connection without a look at the others.
const smallBytes = 2 * unitBytes

// A sender is the state of the sending half of a Link. It belongs to the goroutine that sends.
type sender struct {
	// search decides how many connections there are.
	search search
	// announced is the count of the last opResize.
	announced int
	// settled is the result of Link.Connections.
	settled atomic.Int32

	// conns are the connections that are open, and flows has an estimate for each. flows is empty while there is only one
	// connection and no search, because nothing is measured then.
	conns []Conn
	flows []flow
	// window is what has been measured for the search since its last observation.
	window window

	// The remaining fields describe the frame that is being sent, if that is measured.

	isMeasured bool
	began      time.Time
	// queue is what the first connection has still to send. The connection has begun the first of these frames.
	queue []frame
	// unsent has the indexes of the further connections that have not sent all of their part.
	unsent []int
	shares []int
}

type frame struct {
	header ring.Header
	body   []byte
}

func (s *sender) init(l *Link) {
	s.announced = 1
	s.settled.Store(1)
	switch {
	case !l.cfg.Dialer:
		s.search = fixed(1)
	case l.cfg.Connections > 0:
		s.search = fixed(l.cfg.Connections)
	default:
		s.search = l.cfg.Memory.recall()
	}
}

// Send implements ring.Link.
func (l *Link) Send(h ring.Header, body []byte) error {
	l.Begin(h, body)
	_, err := l.Push(true)
	return err
}

// Begin implements ring.Pollable.
func (l *Link) Begin(h ring.Header, body []byte) {
	s := &l.out
	s.isMeasured = len(body) > smallBytes && h.Kind == ring.Data && l.measure(len(body))
	if !s.isMeasured {
		l.first.Begin(h, body)
		return
	}

	s.began = time.Now()
	if count := s.search.connections(); count != s.announced {
		s.announced = count
		s.queue = append(s.queue, frame{header: ring.Header{Kind: ring.Alive, Op: opResize, Epoch: h.Epoch, Seq: uint32(count)}})
		l.resize(count)
		s.conns = s.conns[:min(len(s.conns), count)]
		s.flows = s.flows[:len(s.conns)]
	}
	s.settled.Store(int32(min(len(s.conns), s.search.base)))

	inUse := min(len(s.conns), s.search.inUse())
	s.shares = divide(s.shares, len(body), s.flows[:inUse])
	s.beginParts(h, body)
	l.first.Begin(s.queue[0].header, s.queue[0].body)
}

// measure brings the estimates and the search up to date before a large frame. It returns false if the frame simply
// takes the first connection.
func (l *Link) measure(size int) bool {
	s := &l.out
	s.search.count(size)
	if s.announced == 1 && s.search.base == 1 && !s.search.isActive() {
		s.flows = s.flows[:0]
		return false
	}

	var failed bool
	if s.conns, failed = l.appendOpen(s.conns[:0]); failed {
		s.search = fixed(len(s.conns))
	}

	var longest time.Duration
	for i := range s.flows {
		delivered, busy := s.flows[i].update(s.conns[i].Backlog())
		s.window.delivered += delivered
		longest = max(longest, busy)
	}
	s.window.busy += longest
	for i := range s.flows {
		s.flows[i].idle += longest
	}
	for _, conn := range s.conns[len(s.flows):] {
		s.flows = append(s.flows, newFlow(s.flows, conn))
	}

	s.advanceSearch(&l.cfg)
	return true
}

// advanceSearch ends the turn of the search if enough has been measured.
func (s *sender) advanceSearch(cfg *Config) {
	// A time in which connections were still opening says nothing about their number.
	if s.search.isActive() && len(s.conns) >= s.search.connections() {
		rate, ok := s.window.finish(s.search.base, cfg.RTT)
		if !ok {
			return
		}
		s.search.observe(rate)
		if !s.search.isActive() {
			cfg.Memory.store(s.search)
		}
	}

	s.window = window{}
	for _, f := range s.flows {
		s.window.earlier += f.backlog
	}
}

// beginParts cuts a body by the shares. It queues the frames of the first connection, and begins those of the others.
func (s *sender) beginParts(h ring.Header, body []byte) {
	var carriers uint64
	rest := body[s.shares[0]:]
	for i := 1; len(rest) > 0; i++ {
		part := rest[:s.shares[i]]
		if len(part) == 0 {
			continue
		}
		rest = rest[len(part):]
		carriers |= 1 << i
		s.unsent = append(s.unsent, i)
		s.conns[i].Begin(ring.Header{Kind: ring.Data, Length: uint32(len(part))}, part)
	}

	if carriers != 0 {
		s.queue = append(s.queue, frame{header: ring.Header{Kind: ring.Alive, Op: opSplit, Count: carriers, Offset: uint64(len(body))}})
		h.Length = uint32(s.shares[0])
	}
	s.queue = append(s.queue, frame{h, body[:s.shares[0]]})
}

// Push implements ring.Pollable.
func (l *Link) Push(wait bool) (done bool, err error) {
	s := &l.out
	if !s.isMeasured {
		return l.first.Push(wait)
	}

	err = l.pushAll()
	for err == nil && wait && !s.isSent() {
		// The receiver reads the parts in their order, so the wait for the earliest one cannot deadlock.
		if len(s.queue) > 0 {
			_, err = l.pushFirst(true)
		} else {
			_, err = s.pushFurther(s.unsent[0], true)
		}
		if err == nil {
			err = l.pushAll()
		}
	}
	if err != nil {
		l.abandonParts()
		return false, err
	}

	if !s.isSent() {
		return false, nil
	}
	s.window.sending += time.Since(s.began)
	return true, nil
}

func (s *sender) isSent() bool { return len(s.queue) == 0 && len(s.unsent) == 0 }

// pushAll gives each connection what it takes without blocking.
func (l *Link) pushAll() (err error) {
	s := &l.out
	for done := true; done && len(s.queue) > 0; {
		if done, err = l.pushFirst(false); err != nil {
			return err
		}
	}

	for next := 0; next < len(s.unsent); {
		done, err := s.pushFurther(s.unsent[next], false)
		if err != nil {
			return err
		}
		if !done {
			next++
		}
	}
	return nil
}

// pushFirst pushes the frame at the head of the queue. When that is complete, it begins the next one.
func (l *Link) pushFirst(wait bool) (done bool, err error) {
	s := &l.out
	if done, err = l.first.Push(wait); !done || err != nil {
		return false, err
	}

	s.queue = slices.Delete(s.queue, 0, 1)
	if len(s.queue) > 0 {
		l.first.Begin(s.queue[0].header, s.queue[0].body)
	}
	return true, nil
}

// pushFurther pushes the part of a connection, and removes it from unsent if it is complete or has failed.
func (s *sender) pushFurther(index int, wait bool) (done bool, err error) {
	done, err = s.conns[index].Push(wait)
	if done || err != nil {
		s.unsent = slices.DeleteFunc(s.unsent, func(i int) bool { return i == index })
	}
	return done, onConnection(index, err)
}

// abandonParts returns when no worker reads the body any more, which the caller may reuse after an error.
func (l *Link) abandonParts() {
	s := &l.out
	l.closeFurther()
	for len(s.unsent) > 0 {
		_, _ = s.pushFurther(s.unsent[0], true) // the caller has the error that came first
	}
	s.queue = nil
}
