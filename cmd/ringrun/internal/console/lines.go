package console

import (
	"bufio"
	"bytes"
	"io"
	"sync"
	"time"
)

// EachDrawn splits a worker's stdout or stderr into lines, for its agent, as a terminal would: after a carriage
// return, as in a progress bar, new text replaces the line. f gets the final text of each line; live gets
// the current text of a line that is being redrawn. They are never called concurrently, and must not keep
// the slice. The last line may lack a newline; a line longer than MaxLine is delivered in pieces.
func EachDrawn(r io.Reader, f, live func(line []byte)) {
	d := &liveLine{f: f, live: live}
	buf := make([]byte, 64<<10)
	for {
		n, err := r.Read(buf)
		d.take(buf[:n])
		if err != nil {
			break
		}
	}
	if len(d.now)+len(d.was) > 0 {
		d.end()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer != nil {
		d.timer.Stop()
	}
}

// drawEvery is the shortest interval between two calls of live.
const drawEvery = 100 * time.Millisecond

// A liveLine is the state of EachDrawn.
type liveLine struct {
	f, live func(line []byte)

	now   []byte // the text since the last carriage return
	was   []byte // the text before it, shown while now is empty
	drawn bool   // this line contains a carriage return

	mu      sync.Mutex // guards the fields below, and serializes the calls of f and live
	pending []byte     // the text for the next call of live
	timer   *time.Timer
}

func (d *liveLine) take(b []byte) {
	for len(b) > 0 {
		i := bytes.IndexByte(b, '\n')
		part := b
		if i >= 0 {
			part = b[:i]
		}
		d.add(part)
		if i < 0 {
			break
		}
		d.end()
		b = b[i+1:]
	}
	if text := d.text(); d.drawn && len(text) > 0 {
		d.draw(text)
	}
}

// add appends text that contains no newline.
func (d *liveLine) add(part []byte) {
	for {
		i := bytes.IndexByte(part, '\r')
		if i < 0 {
			break
		}
		if d.now = append(d.now, part[:i]...); len(d.now) > 0 {
			d.was, d.now = d.now, d.was[:0]
		}
		d.drawn = true
		part = part[i+1:]
	}
	for len(d.now)+len(part) >= MaxLine {
		n := MaxLine - len(d.now)
		d.now, part = append(d.now, part[:n]...), part[n:]
		d.end()
	}
	d.now = append(d.now, part...)
}

func (d *liveLine) text() []byte {
	if len(d.now) > 0 {
		return d.now
	}
	return d.was
}

// end calls f with the line's current text, and begins the next line.
func (d *liveLine) end() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pending = nil
	d.f(d.text())
	d.now, d.was, d.drawn = d.now[:0], d.was[:0], false
}

// draw schedules a call of live with text; a newer text replaces it until then.
func (d *liveLine) draw(text []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pending = append(d.pending[:0], text...)
	if d.timer == nil {
		d.timer = time.AfterFunc(drawEvery, d.show)
	}
}

func (d *liveLine) show() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.timer = nil
	if len(d.pending) > 0 {
		d.live(d.pending)
	}
}

// EachLine calls f with every line of r, without its newline, until a read fails. The last line may lack a
// newline; a line longer than MaxLine is delivered in pieces. f must not keep the slice.
func EachLine(r io.Reader, f func(line []byte)) {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, MaxLine)
	lines.Split(func(b []byte, atEOF bool) (int, []byte, error) {
		if i := bytes.IndexByte(b, '\n'); i >= 0 {
			return i + 1, b[:i], nil
		}
		if len(b) == MaxLine || atEOF && len(b) > 0 {
			return len(b), b, nil
		}
		return 0, nil, nil
	})
	for lines.Scan() {
		f(lines.Bytes())
	}
}

// MaxLine is the length in bytes at which a line of output is split.
const MaxLine = 1 << 20
