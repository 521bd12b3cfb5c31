package console

import (
	"bufio"
	"bytes"
	"io"
	"sync"
	"time"
)

// EachDrawn reads a stream of a worker, for its agent, and treats it as a terminal would: after a carriage
// return, as in a progress bar, new text replaces the line. f gets each line that has ended, as it stands
// then; live gets the current text of one that is being redrawn. They are not called at the same time, and
// must not keep the slice. The last line may have no end; one longer than MaxLine comes in pieces.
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

// drawEvery is how often a line that a worker draws anew is passed on.
const drawEvery = 100 * time.Millisecond

// A liveLine is the state of EachDrawn.
type liveLine struct {
	f, live func(line []byte)

	now   []byte // since the last carriage return
	was   []byte // before it, if now is still empty
	drawn bool   // there was one in this line

	mu    sync.Mutex // guards the fields below, and calls
	news  []byte     // for live
	timer *time.Timer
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

// add takes a part of a line.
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

// end passes on the line as it stands, and begins the next.
func (d *liveLine) end() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.news = nil
	d.f(d.text())
	d.now, d.was, d.drawn = d.now[:0], d.was[:0], false
}

// draw passes a text on soon, unless there is a newer one by then.
func (d *liveLine) draw(text []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.news = append(d.news[:0], text...)
	if d.timer == nil {
		d.timer = time.AfterFunc(drawEvery, d.show)
	}
}

func (d *liveLine) show() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.timer = nil
	if len(d.news) > 0 {
		d.live(d.news)
	}
}

// EachLine calls f with every line, without its end, until reading ends. The
// last line may have no end; one longer than MaxLine comes in pieces. f must not
// keep the slice.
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

// MaxLine is where a line of output that does not end is broken.
const MaxLine = 1 << 20
