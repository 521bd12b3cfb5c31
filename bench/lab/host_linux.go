package lab

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// A Host is a simulated machine: a Linux network namespace whose interface eth0 is a TUN device. This process
// reads every packet that the host sends, and routes it through the host's Site. The kernel removes the
// namespace when this process and all processes in it have exited.
type Host struct {
	Addr, Addr6 netip.Addr // its addresses within its site; Addr6 only if the gate has IPv6

	site  atomic.Pointer[Site]
	space *os.File // the namespace
	tun   *os.File // the TUN device behind eth0
	done  chan struct{}

	mu      sync.Mutex
	blocked map[netip.Addr]int // source addresses to drop, with the number of active Cuts
}

// Host makes a host in the site.
func (s *Site) Host() (*Host, error) {
	h := &Host{done: make(chan struct{}), blocked: map[netip.Addr]int{}}
	unshare := func() error { return unix.Unshare(unix.CLONE_NEWNET) }
	err := inNamespace(unshare, func() (err error) {
		if h.space, err = os.Open(ownSpace); err != nil {
			return err
		}
		if h.tun, err = openTUN(); err != nil {
			return err
		}
		_ = os.WriteFile("/proc/sys/net/ipv6/conf/eth0/addr_gen_mode", []byte("1"), 0) // no automatic IPv6 addresses
		return errors.Join(up("lo", 1<<16), h.joinSite(s))
	})
	if err != nil {
		h.tun.Close() // safe on a nil file
		h.space.Close()
		return nil, fmt.Errorf("lab: create a simulated host: %w", err)
	}
	go h.listen()
	s.net.keep(h)
	return h, nil
}

const ownSpace = "/proc/thread-self/ns/net"

// inNamespace calls leave to move this thread to another network namespace, runs f, and moves the thread back.
func inNamespace(leave, f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	home, err := os.Open(ownSpace)
	if err != nil {
		return err
	}
	defer home.Close()
	if err := leave(); err != nil {
		return fmt.Errorf("network namespace: %w", err)
	}
	defer func() {
		if err := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); err != nil {
			panic(fmt.Sprintf("lab: cannot return a thread to the network namespace of its process: %v", err))
		}
	}()
	return f()
}

// Do runs f in the network of the host: the sockets that f opens, and the processes that it
// starts, stay there.
func (h *Host) Do(f func() error) error {
	return inNamespace(func() error { return unix.Setns(int(h.space.Fd()), unix.CLONE_NEWNET) }, f)
}

// Command returns a command line that runs args on the host, through nsenter. Other processes can run it too.
func (h *Host) Command(args ...string) []string {
	return append([]string{"nsenter", "--net=" + h.spacePath(), "--"}, args...)
}

// spacePath returns the path by which other processes can open the host's namespace.
func (h *Host) spacePath() string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), h.space.Fd()) }

// openTUN creates the TUN interface eth0, and returns the file that reads and writes its packets.
func openTUN() (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("/dev/net/tun: %w", err)
	}
	r, err := unix.NewIfreq("eth0")
	if err == nil {
		r.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, r)
	}
	if err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("/dev/net/tun: %w", err)
	}
	return os.NewFile(uintptr(fd), "/dev/net/tun"), nil
}

// joinSite gives the host addresses and routes in site s. It must run in the host's namespace.
func (h *Host) joinSite(s *Site) error {
	four, six, err := s.addresses()
	if err != nil {
		return err
	}
	h.site.Store(s)
	h.Addr, h.Addr6 = four.Addr(), six.Addr()
	if err := up("eth0", s.mtu()); err != nil {
		return err
	}
	for _, p := range []netip.Prefix{four, six} {
		if !p.IsValid() {
			continue
		}
		if err := addAddress("eth0", p); err != nil {
			return fmt.Errorf("address %v: %w", p, err)
		}
		s.register(p.Addr(), h)
	}
	return nil
}

// Move moves the host to another site, like a laptop that changes networks: it gets new
// addresses, and its connections break.
func (h *Host) Move(to *Site) error {
	return h.Do(func() error {
		for _, a := range []netip.Addr{h.Addr, h.Addr6} {
			if !a.IsValid() {
				continue
			}
			h.site.Load().register(a, nil)
			if err := removeAddress("eth0", subnet(a)); err != nil {
				return fmt.Errorf("lab: %v leaves: %w", a, err)
			}
		}
		return h.joinSite(to)
	})
}

// listen forwards the packets that the host sends to its site.
func (h *Host) listen() {
	defer close(h.done)
	packet := make([]byte, 1<<16)
	for {
		n, err := h.tun.Read(packet)
		if err != nil {
			return
		}
		h.site.Load().routeOutbound(packet[:n])
	}
}

// take delivers a packet to the host, unless its source is blocked.
func (h *Host) take(packet []byte) {
	from, _ := parse(packet)
	h.mu.Lock()
	blocked := h.blocked[from.src.Addr()] > 0
	h.mu.Unlock()
	if !blocked {
		_, _ = h.tun.Write(packet) // an error is a lost packet
	}
}

// close removes the interface. It does not stop the processes on the host.
func (h *Host) close() {
	h.tun.Close()
	<-h.done
	h.space.Close()
}

// Possible returns nil if hosts can be made here, and else the reason why not.
func Possible() error {
	n := New()
	defer n.Close()
	_, err := n.Internet.Host()
	if errors.Is(err, unix.EPERM) || errors.Is(err, unix.EACCES) {
		return fmt.Errorf("%w: this needs root, or user namespaces and a /dev/net/tun that all users may open", err)
	}
	return err
}

// entered is the environment variable that marks the process re-executed by Enter.
const entered = "LAB_ENTERED"

// Enter lets users other than root create hosts; call it at the start of the program. If the process lacks
// the privileges, Enter runs the program again in a new user namespace, waits for it, and returns its exit
// status and true. The caller should then exit with that status.
func Enter() (status int, ran bool) {
	if os.Getenv(entered) != "" {
		_ = up("lo", 1<<16) // the new network namespace begins with its loopback interface down
		return 0, false
	}
	if err := Possible(); !errors.Is(err, unix.EPERM) {
		return 0, false
	}
	self, err := os.Executable()
	if err != nil {
		return 0, false
	}
	cmd := exec.Command(self, os.Args[1:]...)
	cmd.Args[0] = os.Args[0]
	cmd.Env = append(os.Environ(), entered+"=1")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  unix.CLONE_NEWUSER | unix.CLONE_NEWNET,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: os.Getuid(), HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: os.Getgid(), HostID: os.Getgid(), Size: 1}},
		AmbientCaps: []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_NET_ADMIN},
		Pdeathsig:   syscall.SIGTERM,
	}
	runtime.LockOSThread() // Pdeathsig is sent when this thread ends
	defer runtime.UnlockOSThread()
	if cmd.Start() != nil {
		return 0, false // the caller learns the reason from Possible
	}
	_ = cmd.Wait()
	if s, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); ok && s.Signaled() {
		return 128 + int(s.Signal()), true
	}
	return cmd.ProcessState.ExitCode(), true
}
