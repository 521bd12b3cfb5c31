package shm

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/accept"
	"github.com/ringrun/ringrun/ring/ringtest"
	"golang.org/x/sys/unix"
)

// Any process of the host can connect to the socket, so only the secret keeps it from the memory.
//
// Promise: authentication.
func TestOtherSecret(t *testing.T) {
	ringtest.CheckLeaks(t)
	ts := group(t, 2, func(i int, cfg *Config) { cfg.Secret = fmt.Append(nil, "sixteen bytes or more, and ", i) })

	_, err := ts[0].listener.Connect(t.Context(), "unix", ts[1].Addr(), ring.Edge{Self: "p0", Peer: "p1"}, false)
	if _, ok := errors.AsType[*RefusedError](err); !ok || !strings.Contains(err.Error(), "secret") {
		t.Errorf("error %v, want a refusal because of the secret", err)
	}
}

// The cursor of the other end may lie between its last value and the limit, and nowhere else.
func TestCursorBounds(t *testing.T) {
	const seen, limit = 100, 200
	for cursor, want := range map[uint64]error{seen - 1: errCursor, seen: nil, limit: nil, limit + 1: errCursor} {
		w := waiter{word: new(atomic.Uint64), seen: seen}
		w.word.Store(cursor)
		if _, err := w.poll(limit, limit); !errors.Is(err, want) {
			t.Errorf("cursor %d: error %v, want %v", cursor, err, want)
		}
	}
}

// TestPassedFilesAreChecked sends descriptors as a neighbour does while a board opens. Memory of a wrong size would fault
// when it is read, and a blocking wakeup would stop its writer.
func TestPassedFilesAreChecked(t *testing.T) {
	checkHoldings(t)
	must := func(fd int, err error) int {
		if err != nil {
			t.Fatal(err)
		}
		return fd
	}
	sealed := func(size int64) int {
		fd := must(unix.MemfdCreate("test", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING))
		must(0, unix.Ftruncate(fd, size))
		must(unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, seals))
		return fd
	}
	wakeup := func(flags int) int { return must(unix.Eventfd(0, unix.EFD_CLOEXEC|flags)) }

	// The wakeups come under the rank after the last peer.
	const peer, wakeups = 0, 1
	const sheet = pageBytes + sheetBytes
	for _, tt := range []struct {
		name string
		rank int
		fds  []int
		want error
	}{
		{"memory", peer, []int{sealed(sheet), sealed(maxArena)}, nil},
		{"small sheet", peer, []int{sealed(sheet - pageBytes), sealed(pageBytes)}, errSegment},
		{"empty arena", peer, []int{sealed(sheet), sealed(0)}, errSegment},
		{"large arena", peer, []int{sealed(sheet), sealed(maxArena + pageBytes)}, errSegment},
		{"part of a page", peer, []int{sealed(sheet), sealed(pageBytes + 1)}, errSegment},
		{"wakeups", wakeups, []int{wakeup(unix.EFD_NONBLOCK), wakeup(unix.EFD_NONBLOCK)}, nil},
		{"blocking wakeup", wakeups, []int{wakeup(unix.EFD_NONBLOCK), wakeup(0)}, unix.EINVAL},
	} {
		here, there := socketPair(t)
		must(0, (&controlConn{conn: there}).write(memory, nil, tt.fds...))
		closeAll(tt.fds)

		s := &fdExchange{peers: []string{"p0"}, files: []files{noFiles, noFiles}}
		if err := s.receiveFiles(t.Context(), &controlConn{conn: here}, []int{tt.rank}); !errors.Is(err, tt.want) {
			t.Errorf("%s: error %v, want %v", tt.name, err, tt.want)
		}
		s.files[tt.rank].close()
	}
}

// TestControlMessageBounds sends one message to a neighbour that waits for two descriptors.
func TestControlMessageBounds(t *testing.T) {
	checkHoldings(t)
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)

	longest := strings.Repeat("x", maxReason)
	for _, tt := range []struct {
		name    string
		kind    byte
		payload string
		fds     []int
		want    error
	}{
		{"two descriptors", memory, "", []int{fd, fd}, nil},
		{"one descriptor", memory, "", []int{fd}, accept.ErrStranger},
		{"descriptors and a payload", memory, "x", []int{fd, fd}, accept.ErrStranger},
		{"longest reason", failed, longest, nil, remoteError(longest)},
		{"reason too long", failed, longest + "x", nil, accept.ErrStranger},
		{"unknown kind", 0, "", nil, accept.ErrStranger},
	} {
		here, there := socketPair(t)
		if err := (&controlConn{conn: there}).write(tt.kind, []byte(tt.payload), tt.fds...); err != nil {
			t.Fatal(err)
		}

		fds, err := (&controlConn{conn: here}).receive(t.Context(), 2)
		closeAll(fds)
		if err != tt.want {
			t.Errorf("%s: error %.40v, want %.40v", tt.name, err, tt.want)
		}
	}
}
