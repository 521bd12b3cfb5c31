package python

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"runtime/debug"

	"github.com/ringrun/ringrun/allreduce"
)

// A script is the peer's end of the socket.
type script struct {
	in      *bufio.Reader
	out     io.Writer
	weights weightsFile
	request request // the last one, which waits for its answer
}

func newScript(conn io.ReadWriter) *script {
	return &script{in: bufio.NewReaderSize(conn, 64<<10), out: conn}
}

var errGone = errors.New("the script has ended without leaving the run")

// read reads a line.
func (s *script) read(r *request) error {
	line, err := s.in.ReadBytes('\n')
	if err != nil {
		return errGone
	}

	*r = request{}
	if err := json.Unmarshal(line, r); err != nil {
		return fmt.Errorf("a message from the script: %w", err)
	}

	for _, region := range r.Remapped {
		if err := s.weights.remap(region); err != nil {
			return err
		}
	}
	return nil
}

// payload reads the bytes that follow a line.
func (s *script) payload(r *request) ([]byte, error) {
	b := make([]byte, r.Bytes)
	if _, err := io.ReadFull(s.in, b); err != nil {
		return nil, errGone
	}
	return b, nil
}

// numbers is like payload, for bytes of float64.
func (s *script) numbers(r *request) ([]float64, error) {
	numbers := make([]float64, r.Bytes/8)
	if _, err := io.ReadFull(s.in, allreduce.Of(numbers).Bytes()); err != nil {
		return nil, errGone
	}
	return numbers, nil
}

// write writes a line, and the byte strings that follow it. It sets the elements of payload to nil, so that the memory of
// a large state returns to the system while the script's copy grows.
func (s *script) write(a answer, payload ...[]byte) error {
	for _, piece := range payload {
		a.Sizes = append(a.Sizes, len(piece))
	}
	line, err := json.Marshal(a)
	if err != nil {
		return err
	}

	if _, err := s.out.Write(append(line, '\n')); err != nil {
		return errGone
	}

	garbage := 0
	for i, piece := range payload {
		if _, err := s.out.Write(piece); err != nil {
			return errGone
		}

		payload[i] = nil
		garbage += len(piece)
		if garbage >= mostGarbage {
			debug.FreeOSMemory()
			garbage = 0
		}
	}
	return nil
}

// mostGarbage is the number of written bytes that are worth a garbage collection.
const mostGarbage = 128 << 20

// order makes the waiting script do something, and returns its confirmation. The caller reads the bytes after that.
func (s *script) order(what answer, payload ...[]byte) (done request, err error) {
	if err := s.write(what, payload...); err != nil {
		return done, err
	}

	switch err := s.read(&done); {
	case err != nil:
		return done, err
	case done.Error != "":
		return done, errors.New(done.Error)
	case done.Op != "done":
		return done, fmt.Errorf("the script answered the request %q with the unexpected message %q: was it interrupted?", what.Order, done.Op)
	}
	return done, nil
}

// state copies the state of the script's optimizers and schedulers to w.
func (s *script) state(w io.Writer) error {
	done, err := s.order(answer{Order: "get"})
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
