package relay

import (
	"encoding/binary"
	"errors"
	"net"
	"sync"
)

// A mux carries streams over a tunnel. Each has a number, odd if the tunnel's dialer has opened it,
// which begins the body of its frames:
//
//	frameOpen     a stream begins
//	frameData     bytes follow
//	frameCredit   4 bytes follow: the reader has taken so many more
//	frameClose    the sender neither writes nor reads any more
//
// A stream may have streamWindow bytes that its reader has not taken, so one that is not read holds
// up no other. Users get one end of a net.Pipe, which has deadlines; two goroutines serve the other.
type mux struct {
	frames        chan []byte     // for the conn's writer, which sends its own first; nil ends it
	done          <-chan struct{} // closed when the tunnel has ended
	serve         func(net.Conn)  // handles a stream that the other end has opened
	local, remote net.Addr
	running       sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	next    uint32
	streams map[uint32]*muxStream
	closed  bool
}

const (
	streamWindow = 4 << 20 // fills 400 Mbit/s at a round trip of 80 ms
	streamChunk  = 32 << 10
	maxMuxed     = 2 * MaxRelayed // streams of one tunnel
)

// A muxStream is the state of one stream.
type muxStream struct {
	id      uint32
	pipe    net.Conn
	arrived chan struct{} // wakes deliver
	granted chan struct{} // wakes send
	ended   chan struct{} // closed when the other end has closed
	sent    chan struct{} // closed when send has returned

	mu     sync.Mutex // guards the fields below
	queue  [][]byte   // received, and not delivered yet
	owed   int        // bytes received for which no credit was returned yet
	credit int        // bytes that may be sent
}

// A muxEnd is the user's end of a stream.
type muxEnd struct {
	net.Conn
	local, remote net.Addr
}

func (e muxEnd) LocalAddr() net.Addr  { return e.local }
func (e muxEnd) RemoteAddr() net.Addr { return e.remote }

func newMux(ours bool, local, remote net.Addr, done <-chan struct{}, serve func(net.Conn)) *mux {
	m := &mux{frames: make(chan []byte), done: done, serve: serve, local: local, remote: remote, next: 2, streams: make(map[uint32]*muxStream)}
	if ours {
		m.next = 1
	}
	return m
}

var errMuxFull = errors.New("the tunnel is closed, or has reached its limit of streams")

// open returns a new stream, without waiting for the other end.
func (m *mux) open() (net.Conn, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed || len(m.streams) >= maxMuxed {
		return nil, errMuxFull
	}
	m.next += 2
	return m.add(m.next-2, true), nil
}

// add starts a stream, and returns the user's end. It is called with mu held.
func (m *mux) add(id uint32, ours bool) net.Conn {
	users, pipe := net.Pipe()
	s := &muxStream{
		id: id, pipe: pipe, credit: streamWindow,
		arrived: make(chan struct{}, 1), granted: make(chan struct{}, 1), ended: make(chan struct{}), sent: make(chan struct{}),
	}
	m.streams[id] = s
	m.running.Go(func() { m.send(s, ours) })
	m.running.Go(func() { m.deliver(s) })
	return muxEnd{users, m.local, m.remote}
}

// shut refuses new streams, and returns when all have been closed by their users or by the tunnel's end.
func (m *mux) shut() {
	m.mu.Lock()
	m.closed = true
	m.mu.Unlock()
	m.running.Wait()
}

// put waits until the writer takes a frame, or the tunnel has ended.
func (m *mux) put(frame []byte) {
	select {
	case m.frames <- frame:
	case <-m.done:
	}
}

// frame returns a frame of the stream.
func (s *muxStream) frame(kind byte, rest []byte) []byte {
	b := append(make([]byte, 0, frameHead+4+len(rest)), kind)
	b = binary.BigEndian.AppendUint32(b, uint32(4+len(rest)))
	return append(binary.BigEndian.AppendUint32(b, s.id), rest...)
}

// send passes on what the user writes, until the pipe is closed. What the other end would not read
// any more is dropped.
func (m *mux) send(s *muxStream, opens bool) {
	defer close(s.sent)
	if opens {
		m.put(s.frame(frameOpen, nil))
	}
	buf := make([]byte, streamChunk)
	for {
		n, err := s.pipe.Read(buf)
		if err != nil {
			break
		}
		if n > 0 && m.awaitCredit(s, n) {
			m.put(s.frame(frameData, buf[:n]))
		}
	}
	m.put(s.frame(frameClose, nil))
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.streams, s.id)
}

// awaitCredit takes credit for n bytes. It reports false if the stream or the tunnel ends first.
func (m *mux) awaitCredit(s *muxStream, n int) bool {
	for {
		s.mu.Lock()
		enough := s.credit >= n
		if enough {
			s.credit -= n
		}
		s.mu.Unlock()
		if enough {
			return true
		}
		select {
		case <-s.granted:
		case <-s.ended:
			return false
		case <-m.done:
			return false
		}
	}
}

// deliver hands the user what arrives, and returns credit for it. After the last bytes it closes the
// pipe. If the user has closed first, the bytes are dropped, and credit is still returned: the other
// end may be waiting for it before it closes.
func (m *mux) deliver(s *muxStream) {
	defer s.pipe.Close()
	for last, taken := false, 0; !last; {
		select {
		case <-s.arrived:
		case <-s.ended:
			last = true
		case <-m.done:
			last = true
		case <-s.sent:
			return
		}
		s.mu.Lock()
		queue := s.queue
		s.queue = nil
		s.mu.Unlock()
		for _, b := range queue {
			s.pipe.Write(b)
			if taken += len(b); taken >= streamWindow/8 {
				s.mu.Lock()
				s.owed -= taken
				s.mu.Unlock()
				m.put(s.frame(frameCredit, binary.BigEndian.AppendUint32(nil, uint32(taken))))
				taken = 0
			}
		}
	}
}

// handle takes a frame of a stream, and never blocks. It reports false if the frame breaks the rules.
// It may keep body.
func (m *mux) handle(kind byte, body []byte) bool {
	if len(body) < 4 {
		return false
	}
	id, body := binary.BigEndian.Uint32(body), body[4:]
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.streams[id]
	switch {
	case kind == frameOpen:
		if s != nil || id%2 == m.next%2 || len(m.streams) >= 2*maxMuxed { // each end may have opened its most
			return false
		}
		if !m.closed {
			c := m.add(id, false)
			m.running.Go(func() { m.serve(c) })
		}
	case s == nil: // this end has closed it
	case kind == frameClose:
		delete(m.streams, id)
		close(s.ended)
	default:
		return s.take(kind, body)
	}
	return true
}

// take handles data or credit.
func (s *muxStream) take(kind byte, body []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if kind == frameData {
		s.queue, s.owed = append(s.queue, body), s.owed+len(body)
		signal(s.arrived)
		return len(body) > 0 && s.owed <= streamWindow
	}
	if len(body) != 4 || binary.BigEndian.Uint32(body) > uint32(streamWindow-s.credit) {
		return false
	}
	s.credit += int(binary.BigEndian.Uint32(body))
	signal(s.granted)
	return true
}
