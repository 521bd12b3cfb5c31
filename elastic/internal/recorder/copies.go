package recorder

import (
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/membership"
)

// heldCopies are the copies that this peer keeps of its neighbours' black boxes, in case their hosts are
// lost. Receive applies the neighbours' updates; Serve sends all boxes to "ringrun autopsy".
type heldCopies struct {
	run, holder string
	dir         string // "": in memory

	mu    sync.Mutex      // guards boxes
	boxes []*blackbox.Box // the oldest first
}

const (
	maxCopies = 8
	maxUpdate = 1 << 20 // bytes of an update
)

// put applies an update, and returns the sequence number of the newest event in the copy.
func (s *heldCopies) put(l boxUpdate) (uint64, error) {
	if l.Header.Run != s.run || l.Header.ID == "" || len(l.Header.ID) > 128 || l.Header.ID == s.holder {
		return 0, errors.New("elastic: not a black box of this run")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	b, err := s.boxOf(l.Header)
	if err != nil {
		return 0, err
	}
	have := b.Last()
	for _, e := range l.Events {
		if e.Seq > have {
			b.Note(e)
			have = e.Seq
		}
	}
	if l.Gauge.Turn > 0 {
		b.Pulse(l.Gauge)
	}
	return have, nil
}

// boxOf returns the copy of a box, creating it if necessary. At maxCopies it evicts the oldest.
func (s *heldCopies) boxOf(h blackbox.Header) (b *blackbox.Box, err error) {
	for _, b := range s.boxes {
		if has := b.Header(); has.ID == h.ID && has.PID == h.PID && has.Start == h.Start {
			return b, nil
		}
	}
	h.Keeper = s.holder
	if s.dir == "" {
		b = blackbox.New(h)
	} else if b, err = blackbox.Create(s.dir, h); err != nil {
		return nil, err
	}
	if len(s.boxes) == maxCopies {
		old := s.boxes[0]
		_ = old.Close()
		if old.Name() != "" {
			_ = os.Remove(old.Name())
		}
		s.boxes = s.boxes[1:]
	}
	s.boxes = append(s.boxes, b)
	return b, nil
}

func (s *heldCopies) all() []*blackbox.Box {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.boxes)
}

func (s *heldCopies) close() {
	for _, b := range s.all() {
		_ = b.Close() // the data is already in the file
	}
}

// Boxes is the response to GET /blackbox.
type Boxes struct {
	Clock int64    `json:"clock"` // time of the response, in Unix nanoseconds
	Boxes [][]byte `json:"boxes"` // for blackbox.Parse; the peer's own box first
}

// Serve answers GET /blackbox with Boxes.
func (r *Recorder) Serve(w http.ResponseWriter, _ *http.Request) {
	all := Boxes{Clock: time.Now().UnixNano(), Boxes: [][]byte{r.box.Bytes()}}
	for _, b := range r.heldCopies.all() {
		all.Boxes = append(all.Boxes, b.Bytes())
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(all) // fails only if the client is gone
}

// Receive handles POST /blackbox, an update of a neighbour's box.
func (r *Recorder) Receive(w http.ResponseWriter, q *http.Request) {
	now := time.Now().UnixNano()
	var l boxUpdate
	if err := json.NewDecoder(http.MaxBytesReader(w, q.Body, maxUpdate)).Decode(&l); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if guest := guestOf(q); guest != "" && guest != membership.GuestOf(l.Header.ID) {
		http.Error(w, "a guest may send only its own black boxes", http.StatusForbidden)
		return
	}
	have, err := r.heldCopies.put(l)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	_ = json.NewEncoder(w).Encode(ack{have, now})
}

// guestOf returns the name of the guest that makes a request, or "" for the owner; see membership.TLS.
func guestOf(q *http.Request) string {
	if q.TLS == nil {
		return ""
	}
	return membership.GuestOf(q.TLS.PeerCertificates[0].Subject.CommonName)
}
