package membership

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/bench/lab/labtest"
	"github.com/ringrun/ringrun/membership/internal/hello"
)

// joinFails returns the error of joining, and how long it took.
func (w *world) joinFails(cfg Config) (took time.Duration, err error) {
	w.Helper()
	began := time.Now()
	g, err := startGossip(w.ctx, w.config(cfg).withDefaults(), func(string, []byte) {})
	if err == nil {
		g.close()
		w.Fatalf("%s joined %v", cfg.ID, cfg.Join)
	}
	return time.Since(began), err
}

// joins lets somebody join, and returns what comes of it.
func (w *world) joins(ctx context.Context, cfg Config) <-chan error {
	joined := make(chan error, 1)
	go func() {
		g, err := startGossip(ctx, w.config(cfg).withDefaults(), func(string, []byte) {})
		if err == nil {
			g.close()
		}
		joined <- err
	}()
	return joined
}

// gone returns an address at which nobody listens any more.
func (w *world) gone() string {
	w.Helper()
	g := w.talk("gone")
	g.close()
	return g.addr()
}

// What will never work is said at once, with the address and what to do.
func TestJoinRefused(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.talk("a")
		for _, tt := range []struct {
			name, addr string
			cfg        Config
			want       string
		}{
			{"another run", a.addr(), Config{ID: "b", Run: "other"}, `it belongs to run "run", and this peer to run "other": check the address`},
			{"another secret", a.addr(), Config{ID: "b", Secret: []byte("another secret, long enough")}, "has another secret"},
			{"same ID", a.addr(), Config{ID: "a"}, `it has the ID "a" too`},
			{"stranger", w.listenStranger(), Config{ID: "b"}, `it is not a ringrun peer: it sent "220 mail`},
			{"it hangs up", w.listenAnd(func(c net.Conn) { c.Read(make([]byte, 4)) }), Config{ID: "b"}, "it hung up without answering"},
			{"another version", w.listenVersion(), Config{ID: "b"}, "it speaks version 4 and this program version 14"},
		} {
			tt.cfg.Join = []string{tt.addr}
			took, err := w.joinFails(tt.cfg)
			if !strings.Contains(err.Error(), tt.addr) || !strings.Contains(err.Error(), tt.want) {
				w.Errorf("%s: %q, want it to name %s and say %q", tt.name, err, tt.addr, tt.want)
			}
			if took > hangTime {
				w.Errorf("%s: took %v, but it is final", tt.name, took)
			}
		}
	})
}

// listenAnd serves connections one by one and closes them.
func (w *world) listenAnd(serve func(c net.Conn)) string {
	w.Helper()
	l, s, err := w.host.Listen("127.0.0.1:0")
	if err != nil {
		w.Fatal(err)
	}
	w.Cleanup(func() {
		l.Close()
		s.Close()
	})
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			serve(c)
			c.Close()
		}
	}()
	return l.Addr().String()
}

// listenStranger serves another protocol.
func (w *world) listenStranger() string {
	w.Helper()
	return w.listenAnd(func(c net.Conn) {
		io.WriteString(c, "220 mail.example ESMTP\r\n")
		c.Read(make([]byte, 1024))
	})
}

// listenVersion is a peer of another version.
func (w *world) listenVersion() string {
	w.Helper()
	return w.listenAnd(func(c net.Conn) {
		if _, err := c.Read(make([]byte, 1)); err == nil {
			const refusal = 4 // in every version
			io.WriteString(c, greeting(4, refusal, "run"))
			io.Copy(io.Discard, c)
		}
	})
}

// magic begins every message of the handshake at the gossip port.
const magic = "RINGRUN"

// greeting is how a peer of some version begins.
func greeting(version, kind byte, body string) string {
	return magic + string([]byte{version, kind, 0, byte(len(body))}) + body
}

// Nobody listens, or somebody who says nothing: the user knows within 10 s.
func TestJoinNobody(t *testing.T) {
	inMemory(t, func(w *world) {
		for _, tt := range []struct {
			addr, want string
			is         error
		}{
			{w.gone(), "no process listens there", syscall.ECONNREFUSED},
			{w.listenMute(), "it accepts the connection but sends nothing", context.DeadlineExceeded},
		} {
			took, err := w.joinFails(Config{ID: "b", Join: []string{tt.addr}})
			if !strings.Contains(err.Error(), "nobody answers at "+tt.addr+": "+tt.want) || !errors.Is(err, tt.is) {
				w.Errorf("%q, want it to say that nobody answers at %s: %s", err, tt.addr, tt.want)
			}
			if took < 5*time.Second || took > 10*time.Second {
				w.Errorf("took %v, want between 5 and 10 s: a founder may be late, a user not wait", took)
			}
		}
	})
}

// A joiner may be up before the founder.
func TestJoinBeforeFounder(t *testing.T) {
	inMemory(t, func(w *world) {
		at := w.gone()
		joined := w.joins(w.ctx, Config{ID: "b", Join: []string{at}})
		time.Sleep(retryTime / 2)
		w.talkWith(Config{ID: "a", Bind: at})
		if err := <-joined; err != nil {
			w.Error(err)
		}
	})
}

// One address of the list is enough, the others may be of any kind.
func TestJoinList(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.talk("a")
		_, port, err := net.SplitHostPort(a.addr())
		if err != nil {
			w.Fatal(err)
		}
		b := w.talk("b", w.listenMute(), w.gone(), w.listenStranger(), "127.0.0.1:"+port)
		w.until("both see each other", func() bool { return len(a.members()) == 1 && len(b.members()) == 1 })
	})
}

// A founder that finds its group alive joins it; otherwise it founds, quickly,
// also when another run has the port by now.
func TestFoundOrJoin(t *testing.T) {
	inMemory(t, func(w *world) {
		a, gone := w.talk("a"), w.gone()
		for _, tt := range []struct {
			name    string
			join    []string
			founded bool
		}{
			{"group lives", []string{gone, a.addr()}, false},
			{"group is dead", []string{gone}, true},
			{"nobody answers", []string{w.listenMute()}, true},
			{"port of another run", []string{w.talkWith(Config{ID: "other", Run: "other"}).addr()}, true},
		} {
			began := time.Now()
			if b := w.talkWith(Config{ID: "b " + tt.name, Found: true, Join: tt.join}); b.founded != tt.founded {
				w.Errorf("%s: founded %v, want %v", tt.name, b.founded, tt.founded)
			}
			if took := time.Since(began); took > foundTimeout {
				w.Errorf("%s: took %v", tt.name, took)
			}
		}
	})
}

// A founder with a wrong secret does not split its run.
func TestFoundWrongSecret(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.talk("a")
		_, err := w.joinFails(Config{ID: "b", Found: true, Join: []string{a.addr()}, Secret: []byte("another secret, long enough")})
		if !strings.Contains(err.Error(), a.addr()) || !strings.Contains(err.Error(), "another secret") {
			w.Errorf("got %q", err)
		}
	})
}

// Two joiners that know only each other, and themselves, do not make a group:
// nobody founded one.
func TestJoinEachOther(t *testing.T) {
	inMemory(t, func(w *world) {
		addrs := []string{w.gone(), w.gone()}
		a := w.joins(w.ctx, Config{ID: "a", Bind: addrs[0], Join: addrs, JoinTimeout: 3 * time.Second})
		b := w.joins(w.ctx, Config{ID: "b", Bind: addrs[1], Join: addrs, JoinTimeout: 4 * time.Second})
		first, second := <-a, <-b // the one that is late may find the other gone; the first cannot
		if first == nil || second == nil {
			w.Fatalf("got %v and %v, want errors", first, second)
		}
		if !errors.Is(first, errAlone) || !strings.Contains(first.Error(), "it is this peer itself") {
			w.Errorf("got %q, want it to ask whether a group was founded", first)
		}
	})
}

// Joining ends with its context, at once.
func TestJoinCancelled(t *testing.T) {
	inMemory(t, func(w *world) {
		ctx, cancel := context.WithCancelCause(w.ctx)
		why := errors.New("changed my mind")
		joined := w.joins(ctx, Config{ID: "b", Join: []string{w.listenMute()}})
		synctest.Wait() // until it waits for an answer
		began := time.Now()
		cancel(why)
		if err := <-joined; !errors.Is(err, why) || time.Since(began) > 0 {
			w.Errorf("got %v after %v, want %v", err, time.Since(began), why)
		}
	})
}

// Loopback and another address of one host reach each other.
func TestJoinFromLoopback(t *testing.T) {
	if !labtest.OnHost(t) {
		return
	}

	w := onMachine(t)
	a := w.talkWith(Config{ID: "a", Bind: "0.0.0.0:0"})
	b := w.talk("b", a.addr())
	w.until("both see each other", func() bool { return len(a.members()) == 1 && len(b.members()) == 1 })
}

// What a launcher writes into the file of addresses is used, and what is no address is not.
func TestJoinAddrs(t *testing.T) {
	file := filepath.Join(t.TempDir(), "addresses")
	c := Config{Join: []string{"10.0.0.1:1"}, JoinFile: file}
	for _, tt := range []struct {
		text string
		want []string
	}{
		{"", []string{"10.0.0.1:1"}},
		{"10.0.0.2:7000\r\n\n10.0.0.1:1\n[fd72::1]:8\n10.0.", []string{"10.0.0.1:1", "10.0.0.2:7000", "[fd72::1]:8"}},
	} {
		if tt.text != "" { // else there is no file
			if err := os.WriteFile(file, []byte(tt.text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got := c.joinAddrs(); !slices.Equal(got, tt.want) {
			t.Errorf("%q: %q, want %q", tt.text, got, tt.want)
		}
	}
}

// A peer that has loaded for long knows only a dead founder. The file names who lives, while
// it tries again.
func TestJoinThroughFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "addresses")
	inMemory(t, func(w *world) {
		a := w.talk("a")
		joined := w.joins(w.ctx, Config{ID: "b", Join: []string{w.gone()}, JoinFile: file})
		time.Sleep(retryTime / 2)
		if err := os.WriteFile(file, []byte(a.addr()+"\n"), 0o600); err != nil {
			w.Fatal(err)
		}
		if err := <-joined; err != nil {
			w.Error(err)
		}
	})
}

// Who takes connections and does not answer is waited for if a launcher says that it is a member.
func TestMemberIsSlow(t *testing.T) {
	mute, refused := fmt.Errorf("%w: late", hello.ErrMute), error(syscall.ECONNREFUSED)
	for _, tt := range []struct {
		file string
		errs []error
		want bool
	}{
		{"", []error{mute}, false},
		{"addresses", []error{refused, mute}, true},
		{"addresses", []error{refused}, false},
	} {
		if got := (Config{JoinFile: tt.file}).memberIsSlow(tt.errs); got != tt.want {
			t.Errorf("with the file %q, %v: %v, want %v", tt.file, tt.errs, got, tt.want)
		}
	}
}
