package check

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/check/compare"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/saved"
	"github.com/ringrun/ringrun/elastic"
)

// This is the check's end of the connection to a peer. Package elastic/internal/trial is the other, and explains the fields.

// announcement is the file that a peer with this version of the protocol creates before it listens.
const announcement = "protocol-1"

// The values of report.Point.
const (
	atStart    = "start"
	atStepped  = "stepped"
	atComputed = "computed"
)

type report struct {
	Point     string
	Peers     int
	IsFounder bool

	Training, Steps, Epochs int
	Set                     string
	FollowsPeers            bool

	File     string
	Size     int64
	Digest   []byte
	Catalogs []elastic.Catalog
}

type order struct {
	Replacements []replacement
	Stop, Pause  bool
	Peers        int
}

// wholeState is the Model of a replacement that has a saved state.
const wholeState = -1

type replacement struct {
	Model, Value int
	Size         int64

	write func(io.Writer) error
}

// A visit is a report that waits for its order.
type visit struct {
	report
	// state and its values can be read until the order is sent.
	state    *saved.State
	values   []value
	snapshot compare.Snapshot

	// err is set instead of the fields above if the report cannot be read.
	err error
	// answer has room for the order.
	answer chan order
}

// A connection serves one peer.
type connection struct {
	socket net.Conn
	// first is the report that describes the state.
	first *report
	file  *os.File
}

// serve passes the peer's reports on, until it disconnects or done is closed.
func (c *connection) serve(visits chan<- *visit, done <-chan struct{}) {
	defer c.socket.Close()
	defer func() { c.file.Close() }() // harmless if there is none

	in := json.NewDecoder(c.socket)
	out := bufio.NewWriterSize(c.socket, 256<<10)
	for {
		v := &visit{answer: make(chan order, 1)}
		if in.Decode(&v.report) != nil {
			return // the launcher reports why the peer has gone
		}
		v.err = c.readState(v)

		select {
		case visits <- v:
		case <-done:
			return
		}
		select {
		case o := <-v.answer:
			if o.send(out) != nil {
				return // the peer then fails
			}
		case <-done:
			return
		}
	}
}

func (c *connection) readState(v *visit) (err error) {
	if v.Point == atComputed {
		return nil
	}
	if v.File == "" {
		return errNoState
	}

	if c.first == nil {
		c.first = &v.report
		if c.file, err = os.Open(v.File); err != nil {
			return err
		}
	}
	whole := io.NewSectionReader(c.file, 0, v.Size)
	v.state, err = saved.ReadState(&elastic.CheckpointFile{State: whole, Digest: c.first.Digest, Catalogs: c.first.Catalogs})
	if err == nil {
		v.values, err = valuesOf(v.state, whole, v.FollowsPeers)
	}
	if err == nil {
		v.snapshot, err = snapshotOf(v.state)
	}
	if err != nil {
		return fmt.Errorf("read the state after step %d: %w", v.Steps, err)
	}
	return nil
}

func snapshotOf(state *saved.State) (s compare.Snapshot, err error) {
	kinds := map[string]compare.Kind{}
	for _, v := range state.Values {
		if v.IsVariable {
			kinds[v.Name] = compare.Variable
		}
	}
	for _, part := range state.Weights {
		if err := s.AddTensors(kinds[part.Name], part); err != nil {
			return nil, err
		}
	}

	s.AddScalars(state.Scalars)
	if err := s.AddTensors(compare.Tensor, state.Tensors...); err != nil {
		return nil, err
	}
	err = s.AddTensors(compare.Opaque, state.Opaque...)
	return s, err
}

func (o order) send(out *bufio.Writer) error {
	if err := json.NewEncoder(out).Encode(o); err != nil {
		return err
	}
	for _, r := range o.Replacements {
		if err := r.write(out); err != nil {
			return err
		}
	}
	return out.Flush()
}
