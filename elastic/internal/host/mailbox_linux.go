package host

import (
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// A mailbox is a datagram socket that receives one file. Neither sending nor receiving waits.
type mailbox struct {
	address
	socket int
}

// socketPrefix begins the abstract name of every mailbox, so that an offer cannot direct a file to another kind of socket.
const socketPrefix = "@ringrun-model-"

func newSocket() (int, error) {
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	return socket, os.NewSyscallError("socket", err)
}

// openMailbox returns a mailbox that must be closed, even after an error.
func openMailbox() (mailbox, error) {
	socket, err := newSocket()
	if err != nil {
		return mailbox{socket: -1}, err
	}

	box := mailbox{address{Socket: rand.Text(), Token: rand.Text()}, socket}
	return box, os.NewSyscallError("bind", unix.Bind(socket, &unix.SockaddrUnix{Name: socketPrefix + box.Socket}))
}

func (b mailbox) close() { unix.Close(b.socket) }

func sendFile(file *os.File, to address) error {
	socket, err := newSocket()
	if err != nil {
		return err
	}
	defer unix.Close(socket)

	err = unix.Sendmsg(socket, []byte(to.Token), unix.UnixRights(int(file.Fd())), &unix.SockaddrUnix{Name: socketPrefix + to.Socket}, 0)
	return os.NewSyscallError("sendmsg", err)
}

// maxMessages bounds how many messages of strangers receive passes over.
const maxMessages = 1024

// receive returns the file that has come with the mailbox's token.
func (b mailbox) receive() (*os.File, error) {
	token := make([]byte, len(b.Token)+1)
	control := make([]byte, unix.CmsgSpace(4))

	for range maxMessages {
		n, controlBytes, _, _, err := unix.Recvmsg(b.socket, token, control, unix.MSG_CMSG_CLOEXEC)
		if err != nil {
			break
		}

		descriptors := descriptorsIn(control[:controlBytes])
		if len(descriptors) == 1 && subtle.ConstantTimeCompare(token[:n], []byte(b.Token)) == 1 {
			return os.NewFile(uintptr(descriptors[0]), "the model"), nil
		}
		for _, descriptor := range descriptors {
			unix.Close(descriptor)
		}
	}
	return nil, errors.New("the host's shared memory file was not received")
}

func descriptorsIn(control []byte) (all []int) {
	messages, _ := unix.ParseSocketControlMessage(control) // the kernel has written them
	for _, m := range messages {
		descriptors, _ := unix.ParseUnixRights(&m)
		all = append(all, descriptors...)
	}
	return all
}
