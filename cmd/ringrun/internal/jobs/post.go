package jobs

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/filelock"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/membership"
)

// A Post is the right to be a job's only agent for one of its hosts. Its holder accepts further launchers at a port of
// the loopback interface, to which they come through ssh. Both ends prove by TLS that they have the job's key.
type Post struct {
	Dir      string
	Listener net.Listener
	unlock   func() // nil if the Post has not come from Claim
}

// A Greeting is the first message of an agent to a caller.
type Greeting struct {
	Charter `json:"charter"`
	Term    uint64 `json:"term,omitempty"` // the greatest of its launchers
}

const (
	postPrefix = "host-"
	lockFile   = "lock"
	portFile   = "port"
	bootFile   = "boot" // by which a host that has been renamed knows its own agent

	// CallTimeout bounds the handshake and the greeting.
	CallTimeout  = 5 * time.Second
	claimPause   = 100 * time.Millisecond
	mostGreeting = 64 << 20 // bytes
)

// Claim takes the post of a host, or else returns a connection to the agent that has it. It waits for an agent that is
// starting or ending.
func (c Charter) Claim(ctx context.Context, label string) (*Post, *tls.Conn, error) {
	dir, err := c.postFolder(label)
	if err != nil {
		return nil, nil, err
	}
	if err := xdg.Make(dir); err != nil {
		return nil, nil, err
	}

	for {
		if conn, _, err := c.call(ctx, dir); err == nil {
			return nil, conn, nil
		}

		post, err := c.take(dir)
		if !errors.Is(err, filelock.ErrHeld) {
			return post, nil, err
		}
		if err := proc.Sleep(ctx, claimPause); err != nil {
			return nil, nil, err
		}
	}
}

func (c Charter) postFolder(label string) (string, error) {
	folder, err := c.Folder()
	return filepath.Join(folder, postPrefix+proc.ShellSafe(label)), err
}

// take locks a post, and opens its port.
func (c Charter) take(dir string) (*Post, error) {
	unlock, err := filelock.Try(filepath.Join(dir, lockFile))
	if err != nil {
		return nil, err
	}

	post := &Post{Dir: dir, unlock: unlock}
	if err := c.listen(post); err != nil {
		unlock()
		return nil, err
	}
	return post, nil
}

func (c Charter) listen(post *Post) error {
	if err := c.save(); err != nil {
		return err
	}
	config, err := membership.TLS(c.Key, c.ID, filepath.Base(post.Dir))
	if err != nil {
		return err
	}
	if post.Listener, err = tls.Listen("tcp", "127.0.0.1:0", config); err != nil {
		return err
	}

	_ = os.WriteFile(filepath.Join(post.Dir, bootFile), []byte(blackbox.Boot()), 0o600) // without it the name counts
	host, _ := os.Hostname()
	port := post.Listener.Addr().(*net.TCPAddr).Port
	err = runs.WriteFile(filepath.Join(post.Dir, portFile), fmt.Appendf(nil, "%s %d", host, port))
	if err != nil {
		post.Listener.Close()
	}
	return err
}

// StopListening turns further launchers away. They wait for Release.
func (p *Post) StopListening() {
	ownfiles.Remove(filepath.Join(p.Dir, portFile))
	p.Listener.Close()
}

// Release lets another agent take the post.
func (p *Post) Release() {
	p.StopListening()
	if p.unlock == nil {
		return
	}
	_ = ownfiles.Do(func() error { // the lock also ends with the process
		p.unlock()
		return nil
	})
}

// call connects to the agent that has the post in dir, if that runs on this host.
func (c Charter) call(ctx context.Context, dir string) (_ *tls.Conn, greeting Greeting, err error) {
	host, _ := os.Hostname()
	text, _ := os.ReadFile(filepath.Join(dir, portFile))
	name, port, hasPort := strings.Cut(string(text), " ")
	isHere := name == host
	if boot, _ := os.ReadFile(filepath.Join(dir, bootFile)); string(boot) == blackbox.Boot() {
		isHere = true
	}
	if !hasPort || !isHere || !mayBeHeld(dir) {
		return nil, greeting, errors.New("the post has no agent on this host")
	}

	config, err := membership.TLS(c.Key, c.ID, "launcher")
	if err != nil {
		return nil, greeting, err
	}
	dialer := net.Dialer{Timeout: CallTimeout}
	plain, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort("127.0.0.1", port))
	if err != nil {
		return nil, greeting, err
	}

	// The agent sends nothing more before our first request, so the decoder cannot read too far.
	conn := tls.Client(plain, config)
	_ = conn.SetDeadline(time.Now().Add(CallTimeout))
	if err := json.NewDecoder(io.LimitReader(conn, mostGreeting)).Decode(&greeting); err != nil {
		plain.Close()
		return nil, greeting, err
	}
	_ = conn.SetDeadline(time.Time{})
	return conn, greeting, nil
}

// posts returns the folders of the job's posts.
func (c Charter) posts() (dirs []string) {
	folder, err := c.Folder()
	if err != nil {
		return nil
	}

	entries, _ := os.ReadDir(folder) // it may have been pruned
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), postPrefix) {
			dirs = append(dirs, filepath.Join(folder, entry.Name()))
		}
	}
	return dirs
}

// mayBeHeld reports whether a post is locked. Where there are no locks, it reports whether the post has a port.
func mayBeHeld(dir string) bool {
	lock, err := os.Open(filepath.Join(dir, lockFile))
	if err != nil {
		return false
	}
	defer lock.Close()

	err = filelock.Flock(lock, syscall.LOCK_SH)
	if err == nil || errors.Is(err, filelock.ErrHeld) {
		return err != nil
	}
	_, err = os.Stat(filepath.Join(dir, portFile))
	return err == nil
}
