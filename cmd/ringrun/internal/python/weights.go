package python

import (
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A weightsFile holds the parameters of a script. Script and peer both map it. The script may cover a region of it by a
// file of its host with the same bytes; see regions.py. The peer then reads that file, and must not write.
type weightsFile struct {
	Memory
	socket int // carries files between script and peer, each before the message that refers to it
}

// A region is whole pages of the weightsFile.
type region struct {
	At, Bytes int
	IsCovered bool
	Offset    int64 // in the covering file
}

// remap follows a change that the script has made to its own mapping.
func (w *weightsFile) remap(r region) error {
	if r.IsCovered {
		return w.cover(r)
	}
	return w.uncover(r)
}

// cover maps the file that the script has sent. Addresses stay the same, since other goroutines read weights for newcomers.
func (w *weightsFile) cover(r region) error {
	descriptor, err := w.receive()
	if err != nil {
		return err
	}
	defer unix.Close(descriptor)
	return w.mapOver(r, descriptor, unix.PROT_READ, unix.MAP_PRIVATE)
}

// uncover is the reverse of cover.
func (w *weightsFile) uncover(r region) error {
	r.Offset = int64(r.At)
	return w.mapOver(r, w.descriptor, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
}

func (w *weightsFile) mapOver(r region, descriptor, protection, flags int) error {
	pages := w.Bytes[r.At:][:r.Bytes]
	_, err := unix.MmapPtr(descriptor, r.Offset, unsafe.Pointer(&pages[0]), uintptr(len(pages)), protection, flags|unix.MAP_FIXED)
	if err != nil {
		return fmt.Errorf("map %d bytes of weights: %w", r.Bytes, err)
	}
	return nil
}

func (w *weightsFile) send(file *os.File) error {
	err := unix.Sendmsg(w.socket, []byte{0}, unix.UnixRights(int(file.Fd())), nil, 0)
	if errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET) {
		return errGone
	}
	if err != nil {
		return fmt.Errorf("send the model of this host to the script: %w; with -host-model off each peer keeps its own copy instead", err)
	}
	return nil
}

var errNoFile = errors.New("a file descriptor from the script has not arrived: is the limit on open files (ulimit -n) too low?")

func (w *weightsFile) receive() (descriptor int, err error) {
	control := make([]byte, unix.CmsgSpace(4))
	_, length, _, _, err := unix.Recvmsg(w.socket, make([]byte, 1), control, unix.MSG_DONTWAIT)
	if err != nil {
		return 0, errNoFile
	}

	messages, err := unix.ParseSocketControlMessage(control[:length])
	if err != nil || len(messages) != 1 {
		return 0, errNoFile
	}
	descriptors, err := unix.ParseUnixRights(&messages[0])
	if err != nil || len(descriptors) != 1 {
		return 0, errNoFile
	}
	return descriptors[0], nil
}
