package lab

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// A request is an rtnetlink message that configures the network namespace of the calling thread. This
// file uses such messages, instead of the ip command, to set up a Host's interfaces, addresses and routes.
type request struct {
	kind  uint16
	flags uint16
	body  []byte // in the layout of the kernel's struct
}

// with adds an attribute.
func (a request) with(kind uint16, value []byte) request {
	size := unix.SizeofRtAttr + len(value)
	a.body = binary.NativeEndian.AppendUint16(a.body, uint16(size))
	a.body = binary.NativeEndian.AppendUint16(a.body, kind)
	a.body = append(a.body, value...)
	a.body = append(a.body, make([]byte, -size&3)...)
	return a
}

// do sends the message, and returns the kernel's error, if any.
func (a request) do() error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("netlink: %w", err)
	}
	defer unix.Close(fd)
	m := binary.NativeEndian.AppendUint32(nil, uint32(unix.SizeofNlMsghdr+len(a.body)))
	m = binary.NativeEndian.AppendUint16(m, a.kind)
	m = binary.NativeEndian.AppendUint16(m, a.flags|unix.NLM_F_REQUEST|unix.NLM_F_ACK)
	m = append(m, make([]byte, 8)...) // sequence number and port ID
	if err := unix.Sendto(fd, append(m, a.body...), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return fmt.Errorf("netlink: %w", err)
	}
	reply := make([]byte, 4096)
	n, _, err := unix.Recvfrom(fd, reply, 0)
	if err != nil {
		return fmt.Errorf("netlink: %w", err)
	}
	if n < unix.SizeofNlMsghdr+4 {
		return errors.New("netlink: a reply without a result")
	}
	if code := int32(binary.NativeEndian.Uint32(reply[unix.SizeofNlMsghdr:])); code != 0 {
		return os.NewSyscallError("netlink", syscall.Errno(-code))
	}
	return nil
}

// up brings an interface up and sets its MTU.
func up(index, mtu int) error {
	body := make([]byte, unix.SizeofIfInfomsg)
	binary.NativeEndian.PutUint32(body[4:], uint32(index))
	binary.NativeEndian.PutUint32(body[8:], unix.IFF_UP)
	binary.NativeEndian.PutUint32(body[12:], unix.IFF_UP)
	a := request{kind: unix.RTM_NEWLINK, body: body}
	return a.with(unix.IFLA_MTU, binary.NativeEndian.AppendUint32(nil, uint32(mtu))).do()
}

// address adds (RTM_NEWADDR) or removes (RTM_DELADDR) an address of an interface.
func address(kind uint16, index int, p netip.Prefix) error {
	body := []byte{family(p.Addr()), byte(p.Bits()), unix.IFA_F_NODAD, unix.RT_SCOPE_UNIVERSE}
	body = binary.NativeEndian.AppendUint32(body, uint32(index))
	a := request{kind: kind, body: body}
	if kind == unix.RTM_NEWADDR {
		a.flags = unix.NLM_F_CREATE | unix.NLM_F_EXCL
	}
	b := p.Addr().AsSlice()
	return a.with(unix.IFA_LOCAL, b).with(unix.IFA_ADDRESS, b).do()
}

// route sets the default route for the address family of source to the interface.
func route(index int, source netip.Addr) error {
	body := make([]byte, unix.SizeofRtMsg)
	body[0], body[4], body[5], body[7] = family(source), unix.RT_TABLE_MAIN, unix.RTPROT_STATIC, unix.RTN_UNICAST
	a := request{kind: unix.RTM_NEWROUTE, flags: unix.NLM_F_CREATE | unix.NLM_F_REPLACE, body: body}
	return a.with(unix.RTA_OIF, binary.NativeEndian.AppendUint32(nil, uint32(index))).do()
}

func family(a netip.Addr) byte {
	if a.Is4() {
		return unix.AF_INET
	}
	return unix.AF_INET6
}
