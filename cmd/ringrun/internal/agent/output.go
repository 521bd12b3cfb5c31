package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
)

// A logWriter writes the output of a worker to its log file, for -output and -detach. Output that cannot be
// written, as on a full disk, is dropped: training never waits for space. A loss is reported to the user
// (at its start, and its total at the end), marked in the file, and sent to the worker for ringrun status.
type logWriter struct {
	to     io.WriteCloser
	name   string
	worker int
	notify func(text string)

	mu   sync.Mutex // guards the fields below
	addr string     // of the worker; "": it does not listen yet
	lost elastic.Unkept
	gap  int64 // bytes dropped since the last successful write
	torn bool  // the file ends in a partial line

	drawn time.Time // when draw last wrote a line, or was first called
}

func (k *logWriter) write(line []byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.put(line)
}

// draw writes the current text of a progress bar, once per console.BarInterval: the bar may take hours to
// finish, and a user may be following the file.
func (k *logWriter) draw(line []byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if now := time.Now(); k.drawn.IsZero() {
		k.drawn = now
	} else if now.Sub(k.drawn) > console.BarInterval {
		k.drawn = now
		k.put(line)
	}
}

func (k *logWriter) put(line []byte) {
	if k.gap > 0 && !k.markGap() {
		k.lose(int64(len(line)) + 1)
		return
	}
	n, err := k.to.Write(append(line[:len(line):len(line)], '\n'))
	if err == nil {
		return
	}
	k.torn = n > 0
	first := k.lost.Bytes == 0
	k.lost.File, k.lost.Error = k.name, err.Error()
	if p := new(fs.PathError); errors.As(err, &p) {
		k.lost.Error = p.Err.Error() // without the path, which is printed separately
	}
	if first {
		k.notify(fmt.Sprintf("%s: %s: the output of worker %d is not saved until the file can be written again; training continues", k.name, k.lost.Error, k.worker))
	}
	k.lose(int64(len(line) + 1 - n))
}

func (k *logWriter) lose(n int64) {
	k.gap += n
	k.lost.Bytes += n
}

// markGap notes in the file how many bytes are missing at this point, and reports whether it could.
func (k *logWriter) markGap() bool {
	text := fmt.Sprintf("ringrun: %s are missing here: %s\n", console.Size(k.gap), k.lost.Error)
	if k.torn {
		text = "\n" + text
	}
	n, err := io.WriteString(k.to, text)
	if err != nil {
		k.torn = k.torn || n > 0
		return false
	}
	k.gap, k.torn = 0, false
	return true
}

// close reports the total loss, if any, and closes the file.
func (k *logWriter) close() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.gap > 0 {
		k.markGap() // there may be space again
	}
	if k.lost.Bytes > 0 {
		k.notify(fmt.Sprintf("%s that worker %d printed are missing in %s: %s", console.Size(k.lost.Bytes), k.worker, k.name, k.lost.Error))
	}
	k.to.Close()
}

// learnAddr takes the worker's address from its Listening report; other reports are ignored.
func (k *logWriter) learnAddr(report []byte) {
	var e event.Event
	if bytes.Contains(report, []byte(event.Listening)) && json.Unmarshal(report, &e) == nil && e.Kind == event.Listening {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.addr = e.Addr
	}
}

// pushLoss sends the worker the amount of its lost output whenever that changes, until ctx ends.
// ringrun status can then get it from the worker, even after the launcher has exited.
func (k *logWriter) pushLoss(ctx context.Context, cred runs.Credential) {
	client := runs.ClientOf(cred).HTTP
	defer client.CloseIdleConnections()
	var told elastic.Unkept
	for range proc.Ticks(ctx, time.Second) {
		k.mu.Lock()
		addr, lost := k.addr, k.lost
		k.mu.Unlock()
		ctx, cancel := context.WithTimeout(ctx, runs.AskTimeout)
		if addr != "" && lost != told && elastic.TellUnkept(ctx, client, addr, lost) == nil {
			told = lost
		}
		cancel()
	}
}
