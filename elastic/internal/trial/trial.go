// Package trial is a peer's connection to ringrun check, which runs a program several times and compares its states.
//
// The peer writes its state into a file, sends a Report as a line of JSON, and waits for an Order. The bytes of the order's
// replacements follow its line. The other end is cmd/ringrun/internal/check/protocol.go.
package trial

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
)

// Announce shows the check in dir, before this peer listens, that it speaks this version of the protocol. A Go program may
// have been built with another release.
func Announce(dir string) {
	_ = os.WriteFile(filepath.Join(dir, "protocol-1"), nil, 0o600) // without the file the check ends this run
}

// The values of Report.Point.
const (
	// Start is before the first step, and wherever the program may have added weights.
	Start = "start"
	// Stepped is after an update.
	Stepped = "stepped"
	// Computed is between the backward pass and the all-reduce. It has no state.
	Computed = "computed"
)

// A Report tells ringrun check where this peer is.
type Report struct {
	Point string
	Peers int
	// IsFounder is set in worker 0.
	IsFounder bool

	// Training is 0 in the first training of the process. Steps and Epochs count what that training has completed.
	Training int
	Steps    uint64
	Epochs   int

	// Set is the name of this peer's data set, if it has one.
	Set string
	// FollowsPeers is set if the program has chosen local steps, or a batch that grows with the peers.
	FollowsPeers bool

	// The first Size bytes of File are the saved state.
	File string
	Size int64
	// Digest and Catalogs describe that state. Only the first report has them.
	Digest   []byte          `json:",omitempty"`
	Catalogs json.RawMessage `json:",omitempty"`
}

// An Order is the answer to a Report.
type Order struct {
	Replacements []Replacement
	// Stop drains this peer before its next step.
	Stop bool
	// Pause asks for a report of Computed in the next step.
	Pause bool
	// Peers is the number of peers that the next view must have.
	Peers int
}

// WholeState is the Model of a Replacement that has a saved state.
const WholeState = -1

// A Replacement has new elements for a value of a model. Both are numbered in the order of the saved state.
type Replacement struct {
	Model, Value int
	Size         int
	Elements     []byte `json:"-"`
}

// A Model overwrites some of its values, which are given by their numbers.
type Model func(values map[int][]byte) error

// A Conn is the connection of one group.
type Conn struct {
	// Models are those that were given to Offer.
	Models []Model

	group  any
	socket net.Conn
	in     *bufio.Reader
	state  *os.File
}

// open has the connections by their groups. Adapters find them here, so that package elastic need not export a name.
var open sync.Map

// Dial connects a group to the check whose directory is dir.
func Dial(dir string, group any) (*Conn, error) {
	socket, err := net.Dial("unix", filepath.Join(dir, "socket"))
	if err != nil {
		return nil, err
	}
	state, err := os.CreateTemp(dir, "state-")
	if err != nil {
		socket.Close()
		return nil, err
	}

	c := &Conn{group: group, socket: socket, in: bufio.NewReader(socket), state: state}
	open.Store(group, c)
	return c, nil
}

// Offer adds a model to the connection of a group. Outside of a check it does nothing.
func Offer(group any, m Model) {
	if found, ok := open.Load(group); ok {
		c := found.(*Conn)
		c.Models = append(c.Models, m)
	}
}

// Ask sends a report with the state that save writes, unless that is nil, and returns the answer.
func (c *Conn) Ask(ctx context.Context, r Report, save func(io.Writer) error) (Order, error) {
	stop := context.AfterFunc(ctx, func() { c.socket.Close() })
	defer stop()

	// The file is overwritten in place, which reuses its pages.
	if save != nil {
		w := io.NewOffsetWriter(c.state, 0)
		if err := save(w); err != nil {
			return Order{}, err
		}
		r.File = c.state.Name()
		r.Size, _ = w.Seek(0, io.SeekCurrent) // it fails only for invalid arguments
	}

	if err := json.NewEncoder(c.socket).Encode(r); err != nil {
		return Order{}, fmt.Errorf("report to ringrun check: %w", err)
	}
	order, err := c.readOrder()
	if err != nil {
		return Order{}, fmt.Errorf("read the answer of ringrun check: %w", err)
	}
	return order, nil
}

func (c *Conn) readOrder() (order Order, err error) {
	line, err := c.in.ReadBytes('\n')
	if err != nil {
		return Order{}, err
	}
	if err := json.Unmarshal(line, &order); err != nil {
		return Order{}, err
	}

	for i := range order.Replacements {
		r := &order.Replacements[i]
		r.Elements = make([]byte, r.Size)
		if _, err := io.ReadFull(c.in, r.Elements); err != nil {
			return Order{}, err
		}
	}
	return order, nil
}

// Close ends the connection. c may be nil.
func (c *Conn) Close() {
	if c == nil {
		return
	}
	open.Delete(c.group)
	c.socket.Close()
	c.state.Close()
	os.Remove(c.state.Name())
}
