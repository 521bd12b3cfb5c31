package agent

import (
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"time"
)

// Copying a host's files to the launcher. That works also while the connection serves a job, since an ssh server may allow
// no second session.

// A FileError reports that a host cannot read one of its files.
type FileError string

func (e FileError) Error() string { return string(e) }

// Fetch copies a file of the host. It must not run concurrently with itself or with Open. Before Open, the connection is
// of no more use after any error but a FileError. After Open it stays, unless the error is ErrEnded.
func (c *Conn) Fetch(ctx context.Context, path string, to io.Writer) error {
	return c.FetchVersion(ctx, path, time.Time{}, to)
}

// FetchVersion is Fetch for a file that must not have changed since it had a modification time.
func (c *Conn) FetchVersion(ctx context.Context, path string, modified time.Time, to io.Writer) error {
	c.fetches++
	t := &transfer{id: strconv.Itoa(c.fetches), pieces: make(chan Event), over: make(chan struct{})}
	c.transfer.Store(t)
	defer close(t.over)

	c.Send(Request{Fetch: path, Version: modified, Question: t.id})
	for number := uint64(1); ; number++ {
		e, err := c.awaitPiece(ctx, t)
		switch {
		case err != nil:
			return err
		case e.Text != "":
			return FileError(e.Text)
		case e.Number != number:
			return fmt.Errorf("piece %d of %s was damaged on the way from host %s", number, path, c.Host.Name)
		case len(e.Line) == 0:
			return nil
		}
		if _, err := to.Write(e.Line); err != nil {
			return err
		}
	}
}

func (c *Conn) awaitPiece(ctx context.Context, t *transfer) (Event, error) {
	select {
	case <-c.opened:
	default:
		return c.awaitAnswer(ctx, evPiece)
	}

	select {
	case e := <-t.pieces:
		return e, nil
	case <-c.readDone:
		return Event{}, fmt.Errorf("host %s: %w", c.Host.Name, ErrEnded)
	case <-time.After(answerWait):
		return Event{}, fmt.Errorf("the agent on host %s has not answered within %v", c.Host.Name, answerWait)
	case <-ctx.Done():
		return Event{}, context.Cause(ctx)
	}
}

// A transfer carries the pieces of one file from Read to FetchVersion.
type transfer struct {
	id     string
	pieces chan Event
	over   chan struct{} // closed when FetchVersion has returned
}

// deliver drops the pieces of a transfer that was abandoned. t may be nil.
func (t *transfer) deliver(e Event) {
	if t == nil || e.ID != t.id {
		return
	}
	select {
	case t.pieces <- e:
	case <-t.over:
	}
}

// serveFiles answers each Request.Fetch, and passes the other requests on. So the files are sent by the process that the
// launcher has started, even if that becomes a relay to an agent of another build.
//
// A goroutine that sends a file may block on a disk or a dead connection, and so is not waited for.
func (a *agent) serveFiles(requests <-chan Request) <-chan Request {
	others := make(chan Request)
	go func() {
		defer close(others)
		for r := range requests {
			if r.Fetch == "" {
				others <- r
				continue
			}
			go func() {
				if err := a.sendFile(r); err != nil {
					a.write(Event{Kind: evPiece, ID: r.Question, Text: err.Error()})
				}
			}()
		}
	}()
	return others
}

// sendFile sends a file in numbered pieces, of which the last is empty.
func (a *agent) sendFile(r Request) error {
	file, err := os.Open(r.Fetch)
	if err != nil {
		return err
	}
	defer file.Close()

	piece := make([]byte, writeBytes)
	for number := uint64(1); ; number++ {
		n, err := file.Read(piece)
		if err != nil && err != io.EOF {
			return err
		}
		if info, err := file.Stat(); !r.Version.IsZero() && (err != nil || !info.ModTime().Equal(r.Version)) {
			return fmt.Errorf("%s has changed since the run has written it", r.Fetch)
		}
		if err := a.write(Event{Kind: evPiece, ID: r.Question, Number: number, Line: piece[:n]}); err != nil || n == 0 {
			return err
		}
	}
}
