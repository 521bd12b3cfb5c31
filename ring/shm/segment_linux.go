package shm

import (
	"bytes"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"unsafe"

	"github.com/ringrun/ringrun/ring/internal/accept"
	"golang.org/x/sys/unix"
)

// A segment is the shared memory of one direction of a link: a page of control words and a circular
// buffer. Only its owner writes to it. When a link opens, each end creates one and passes the
// descriptor to the other over a Unix socket (sendSegment, receiveSegment).
//
//	   0  sent     total bytes that the owner has written to the buffer
//	 128  taken    total bytes that the owner has consumed from the other end's buffer
//	 256  empty    not 0 while the owner sleeps until the other end sends
//	 384  full     not 0 while the owner sleeps until the other end consumes
//	4096  buffer
//
// The words are 64 bits, in the byte order of the host. Each has two cache lines
// of its own, because processors fetch lines in pairs.
type segment struct {
	mem    []byte
	buffer []byte
}

const (
	wordSent = iota
	wordTaken
	wordEmpty
	wordFull

	wordBytes = 128
	pageBytes = 4096
)

// newSegment makes a segment. Its memory lives as long as it is mapped anywhere;
// the descriptor is for the other end, and the caller closes it. Pages are allocated when
// they are touched: many links carry little but heartbeats.
func newSegment(ringBytes int) (_ *segment, fd int, err error) {
	mem, fd, err := newMemory(pageBytes+ringBytes, 0)
	if err != nil {
		return nil, -1, err
	}
	return &segment{mem: mem, buffer: mem[pageBytes:]}, fd, nil
}

var errSegment = errors.New("shm: invalid shared memory segment")

// mapSegment validates and maps the segment of the other end, and closes the descriptor.
func mapSegment(fd int) (*segment, error) {
	defer unix.Close(fd)
	size, err := inspect(fd, func(size int64) bool {
		return size <= pageBytes+maxRing && validRing(int(size)-pageBytes)
	})
	if err != nil {
		return nil, err
	}
	mem, err := mapMemory(fd, size, unix.PROT_READ, 0)
	if err != nil {
		return nil, err
	}
	return &segment{mem: mem, buffer: mem[pageBytes:]}, nil
}

func (s *segment) unmap() {
	unmap(s.mem)
	s.mem, s.buffer = nil, nil
}

// word returns one of the words. Only the owner may write to it.
func (s *segment) word(i int) *atomic.Uint64 {
	return (*atomic.Uint64)(unsafe.Pointer(&s.mem[i*wordBytes]))
}

// from returns the buffer from stream position at up to where it wraps.
func (s *segment) from(at uint64) []byte { return s.buffer[at&uint64(len(s.buffer)-1):] }

// sendSegment makes a segment and sends it with a message.
func sendSegment(conn *net.UnixConn, kind byte, ringBytes int) (*segment, error) {
	s, fd, err := newSegment(ringBytes)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	if _, _, err := conn.WriteMsgUnix([]byte{kind, 0, 0}, unix.UnixRights(fd), nil); err != nil {
		s.unmap()
		return nil, err
	}
	return s, nil
}

// receiveSegment reads a message that must be of the given kind, and maps the
// segment that comes with it.
func receiveSegment(conn *net.UnixConn, kind byte) (*segment, error) {
	head, fds, err := receiveHead(conn, 1)
	if err == nil {
		err = accept.Expect(io.MultiReader(bytes.NewReader(head[:]), conn), kind)
	}
	if err == nil && len(fds) != 1 {
		err = accept.ErrStranger
	}
	if err != nil {
		closeAll(fds)
		return nil, err
	}
	return mapSegment(fds[0])
}

// receiveHead reads the head of a message, and up to want file descriptors that come with it.
func receiveHead(conn *net.UnixConn, want int) (head [accept.HeadBytes]byte, fds []int, err error) {
	oob := make([]byte, unix.CmsgSpace(4*want)) // the kernel closes descriptors that do not fit
	n, m, flags, _, err := conn.ReadMsgUnix(head[:], oob)
	fds = descriptors(oob[:m])
	switch {
	case err != nil:
	case flags&unix.MSG_CTRUNC != 0 && len(fds) < want: // this process is out of descriptors
		err = unix.EMFILE
	case n == 0:
		err = io.EOF
	default:
		_, err = io.ReadFull(conn, head[n:])
	}
	return head, fds, err
}

func closeAll(fds []int) {
	for _, fd := range fds {
		unix.Close(fd)
	}
}

// descriptors returns the file descriptors that came with a message.
func descriptors(oob []byte) (fds []int) {
	messages, _ := unix.ParseSocketControlMessage(oob)
	for _, m := range messages {
		got, _ := unix.ParseUnixRights(&m)
		fds = append(fds, got...)
	}
	return fds
}
