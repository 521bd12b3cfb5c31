package python

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
)

// Script and peer take turns on a socket, with one line of JSON each. Both are from the same build, so the
// protocol has no versions. The script makes a request and waits for the answer:
//
//	script                        peer
//	join: the tensors      ──▶    joins the group
//	next                   ──▶    waits for the other peers; answers with samples, or that the epoch has ended
//	   forward, backward
//	ready: gradients       ──▶    starts their all-reduce; no answer
//	step                   ──▶    answers when the means are there
//	   clip, update
//	again                  ──▶    averages the gradients of a further backward pass on the same samples
//	next                   ──▶    counts the step …
//	save, leave, fail
//
// Local steps need only next, and one answer may have several. Before it answers, the peer may give orders, each of which the script confirms
// with done. Bytes of a state follow their line.

// A request is a line from the script.
type request struct {
	Op    string
	Drain bool // the script has got SIGTERM

	Model *layout // join

	Epoch   int   // next: the epoch that the script is in
	Samples *spec // next, at the start of an epoch
	Took    bool  // next, leave: the script has taken all local steps of the last answer

	Count  int         // ahead: how many samples to predict
	Ready  []int       // ready, step: parameters whose gradients are complete
	Unused []int       // step, again: parameters without a gradient
	Rows   map[int]int // step: the count of each table's rows, by parameter
	Whole  []int       // step: tables to whose buffers the script has added a dense gradient
	Rates  []float64   // step: learning rates
	Loss   number      // step, and with Took: times the weights of the passes

	Bytes int    // done, after get
	Error string // fail; done, after write
}

// A spec is what the script has asked of a sampler.
type spec struct {
	Count, Batch, Shard int
	Steps, Seed         uint64
}

// An answer is a line from the peer.
type answer struct {
	Order string `json:"order,omitempty"` // not the answer yet: get, set, stage or write
	Bytes int    `json:"bytes,omitempty"` // with set

	Rank    int    `json:"rank"`
	Size    int    `json:"size"`
	Steps   uint64 `json:"steps"`
	Epoch   int    `json:"epoch"`             // that the group is in
	Unstage bool   `json:"unstage,omitempty"` // the weights in the shared memory may have changed
	Over    bool   `json:"over,omitempty"`    // this peer has left
	Error   string `json:"error,omitempty"`   // with Over, and to save

	Passes []pass  `json:"passes,omitempty"` // to next; none: the epoch has ended
	Means  *means  `json:"means,omitempty"`  // to step and again; nil: the script must not update
	Side   int     `json:"side"`             // to step: which buffer has the means, or is free if there are none
	Ahead  [][]int `json:"ahead,omitempty"`
}

// A pass tells the script what to compute, and what to do with the gradients.
type pass struct {
	Samples []int    `json:"samples"`
	Weight  float64  `json:"weight"`          // by which the gradients are multiplied
	Alone   bool     `json:"alone,omitempty"` // a local step: the gradients stay with torch
	Local   bool     `json:"local,omitempty"` // the run takes local steps
	Side    int      `json:"side"`            // the buffer for the gradients
	Homes   [][2]int `json:"homes,omitempty"` // once: the offsets of both buffers of each gradient
	First   bool     `json:"first,omitempty"` // no pass has added to that buffer yet
	More    bool     `json:"more,omitempty"`  // another pass comes before the update
	Last    bool     `json:"last,omitempty"`  // of the step of the group, in which buffers are averaged
	Early   bool     `json:"early,omitempty"` // ready is worth a message
	Mixed   bool     `json:"mixed,omitempty"` // the processors of the peers round differently
}

// means describes the averaged gradients.
type means struct {
	Unused []int       `json:"unused,omitempty"` // no peer has a gradient
	Rates  []float64   `json:"rates,omitempty"`  // those of the eldest peer, if that is another
	Rows   map[int]int `json:"rows,omitempty"`   // the count of each table's rows, by parameter
	Loss   number      `json:"loss"`
	Peers  int         `json:"peers"` // that have taken part
}

// A number travels as a string, since JSON has no NaN and no infinity.
type number float64

func (n number) MarshalText() ([]byte, error) {
	return strconv.AppendFloat(nil, float64(n), 'g', -1, 64), nil
}

func (n *number) UnmarshalText(text []byte) error {
	x, err := strconv.ParseFloat(string(text), 64)
	*n = number(x)
	return err
}

// A script is the peer's end of the socket.
type script struct {
	in      *bufio.Reader
	out     io.Writer
	request request // the last one, which waits for its answer
}

func newScript(conn io.ReadWriter) *script {
	return &script{in: bufio.NewReaderSize(conn, 64<<10), out: conn}
}

var errGone = errors.New("the script has ended without leaving the run")

// read reads a line. That the script has failed is an error.
func (s *script) read(r *request) error {
	line, err := s.in.ReadBytes('\n')
	if err != nil {
		return errGone
	}
	*r = request{}
	if err := json.Unmarshal(line, r); err != nil {
		return fmt.Errorf("a message from the script: %w", err)
	}
	if r.Op == "fail" {
		return errors.New(r.Error)
	}
	return nil
}

func (s *script) write(a answer) error {
	line, err := json.Marshal(a)
	if err != nil {
		return err
	}
	if _, err := s.out.Write(append(line, '\n')); err != nil {
		return errGone
	}
	return nil
}

// order makes the waiting script do something, and returns its confirmation.
func (s *script) order(what string, payload ...[]byte) (done request, err error) {
	a := answer{Order: what}
	for _, piece := range payload {
		a.Bytes += len(piece)
	}
	if err := s.write(a); err != nil {
		return done, err
	}
	for _, piece := range payload {
		if _, err := s.out.Write(piece); err != nil {
			return done, errGone
		}
	}
	if err = s.read(&done); err == nil && done.Op != "done" {
		err = fmt.Errorf("the script says %q to the order %q: was it interrupted?", done.Op, what)
	}
	return done, err
}

// state copies the state of the script's optimizers and schedulers to w.
func (s *script) state(w io.Writer) error {
	done, err := s.order("get")
	if err != nil {
		return err
	}
	// The sizes of the writes are part of the saved state, so they must not depend on how the bytes arrive.
	buffer := make([]byte, 64<<10)
	for left := done.Bytes; left > 0; left -= len(buffer) {
		piece := buffer[:min(left, len(buffer))]
		if _, err := io.ReadFull(s.in, piece); err != nil {
			return errGone
		}
		if err == nil { // after an error the rest is dropped, so that the next line begins at its start
			_, err = w.Write(piece)
		}
	}
	return err
}
