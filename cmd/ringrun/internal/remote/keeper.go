package remote

import (
	"context"
	"io"
	"os/exec"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

const (
	// idleTime is how long a connection has no command before its keeper opens a session.
	idleTime = 500 * time.Millisecond
	// pulseTime is the time between two bytes in that session.
	pulseTime = 500 * time.Millisecond
	// handoverWait is how long a command waits for that session to end, on a host that it can log in to by itself.
	handoverWait = 2 * time.Second
)

// A keeper keeps the connection of a master in use between commands, as while the user types for another host or a
// program is built. A server may close a connection without a session (UnusedConnectionTimeout) and a session without
// traffic (ChannelTimeout); keep-alive messages count for neither. The keeper's session makes way for each command, since
// a server may allow only one (MaxSessions).
type keeper struct {
	master *master
	host   string

	mu       sync.Mutex // guards the fields below
	commands int        // those that are running
	idle     *time.Timer
	stop     context.CancelFunc // ends the newest session
	ended    chan struct{}      // closed when that has ended
}

// newKeeper returns a keeper that works until the master ends.
func newKeeper(m *master, host string) *keeper {
	k := &keeper{master: m, host: host, stop: func() {}, ended: make(chan struct{})}
	close(k.ended)

	k.mu.Lock()
	defer k.mu.Unlock()
	k.idle = time.AfterFunc(idleTime, k.openSession)
	return k
}

// openSession is not repeated if the session fails, until after the next command.
func (k *keeper) openSession() {
	k.mu.Lock()
	defer k.mu.Unlock()

	m := k.master
	if k.commands > 0 || !m.isAlive() {
		return
	}
	k.stop()
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan struct{})
	k.stop, k.ended = stop, ended

	// A login of its own might count as a failure.
	args := append(m.clientOptions(noOwnLogin), k.host, forAnyShell("exec cat >/dev/null"))
	cmd := exec.Command("ssh", args...)
	cmd.Stdin = pulse{ctx}
	proc.InGroup(cmd)
	go func() {
		defer close(ended)
		_ = cmd.Run() // the next command reports what is wrong with the connection
	}()
}

// pause ends the keeper's session, and opens no other until resume is called.
func (k *keeper) pause() (resume func()) {
	k.mu.Lock()
	defer k.mu.Unlock()

	k.commands++
	k.stop()
	return sync.OnceFunc(func() {
		k.mu.Lock()
		defer k.mu.Unlock()

		k.commands--
		k.idle.Reset(idleTime)
	})
}

// awaitHandover waits until the session that pause has stopped has ended on the server, or ctx ends.
func (k *keeper) awaitHandover(ctx context.Context) {
	k.mu.Lock()
	ended := k.ended
	k.mu.Unlock()

	var late <-chan time.Time
	if !k.master.wasTypedFor {
		late = time.After(handoverWait) // the session may still be in a slow login script
	}
	select {
	case <-ended:
	case <-late:
	case <-ctx.Done():
	}
}

// A pulse is an io.Reader that delivers a byte now and then, until its context ends.
type pulse struct{ ctx context.Context }

func (p pulse) Read(b []byte) (int, error) {
	if proc.Sleep(p.ctx, pulseTime) != nil {
		return 0, io.EOF
	}
	return copy(b, "\n"), nil
}
