package bundle

import (
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/ring"
)

// Workers do the system calls and the encryption of a further connection in a goroutine of their own. Each is a Conn
// itself, so the rest of the package does not know of them.

// A sendWorker sends each frame in a new goroutine, straight from the caller's body.
type sendWorker struct {
	Conn
	result chan error // has room for the result of the one frame that is being sent
}

func newSendWorker(c Conn) *sendWorker { return &sendWorker{Conn: c, result: make(chan error, 1)} }

func (w *sendWorker) Begin(h ring.Header, body []byte) {
	go func() { w.result <- w.Conn.Send(h, body) }()
}

func (w *sendWorker) Push(wait bool) (done bool, err error) {
	if !wait && len(w.result) == 0 {
		return false, nil
	}
	err = <-w.result
	return err == nil, err
}

// aheadFrames is how many frames a receiveWorker reads before its user asks for them.
const aheadFrames = 3

// A receiveWorker reads frames ahead into buffers. It serves only Poll, TryRead and Await.
type receiveWorker struct {
	Conn

	// body is the buffer of the frame that Poll has returned last, and unread is the end of it. Both belong to the user.
	body, unread []byte
	closed       atomic.Bool

	mu      sync.Mutex // guards the fields below
	changed sync.Cond
	queue   []frame
	free    [][]byte
	err     error // follows the frames of the queue
	woken   bool  // see Conn.Wake
}

func newReceiveWorker(c Conn) *receiveWorker {
	w := &receiveWorker{Conn: c, free: make([][]byte, aheadFrames+1)}
	w.changed.L = &w.mu
	return w
}

// run reads frames until the connection fails or is closed.
func (w *receiveWorker) run() {
	for {
		buffer, ok := w.takeBuffer()
		if !ok {
			return
		}

		h, err := w.Conn.Next()
		if err == nil {
			buffer = slices.Grow(buffer[:0], int(h.Length))[:h.Length]
			_, err = io.ReadFull(w.Conn, buffer)
		}

		w.mu.Lock()
		switch {
		case w.err != nil:
		case err != nil:
			w.err = err
		default:
			w.queue = append(w.queue, frame{h, buffer})
		}
		w.changed.Broadcast()
		w.mu.Unlock()
	}
}

// takeBuffer waits for a free buffer. It returns false if the connection has ended.
func (w *receiveWorker) takeBuffer() ([]byte, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.free) == 0 && w.err == nil {
		w.changed.Wait()
	}
	if w.err != nil {
		return nil, false
	}

	// The latest buffer is the most likely to be in the cache.
	buffer := w.free[len(w.free)-1]
	w.free = w.free[:len(w.free)-1]
	return buffer, true
}

func (w *receiveWorker) Poll() (ring.Header, bool, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.body != nil {
		w.free = append(w.free, w.body)
		w.body, w.unread = nil, nil
		w.changed.Broadcast()
	}

	// Await returns at once for as long as the user has a frame.
	w.woken = len(w.queue) > 0
	if len(w.queue) == 0 {
		return ring.Header{}, false, w.err
	}
	f := w.queue[0]
	w.queue = slices.Delete(w.queue, 0, 1)
	w.body, w.unread = f.body, f.body
	return f.header, true, nil
}

func (w *receiveWorker) TryRead(p []byte) (int, error) {
	if w.closed.Load() {
		return 0, net.ErrClosed
	}
	if len(w.unread) == 0 {
		return 0, io.EOF
	}
	n := copy(p, w.unread)
	w.unread = w.unread[n:]
	return n, nil
}

func (w *receiveWorker) Await() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.queue) == 0 && w.err == nil && !w.woken {
		w.changed.Wait()
	}
	return nil // Poll returns the error, after the frames that came before it
}

func (w *receiveWorker) Wake() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.woken = true
	w.changed.Broadcast()
}

func (w *receiveWorker) Close() error {
	w.closed.Store(true)
	w.mu.Lock()
	w.queue, w.err = nil, net.ErrClosed
	w.changed.Broadcast()
	w.mu.Unlock()
	return w.Conn.Close()
}
