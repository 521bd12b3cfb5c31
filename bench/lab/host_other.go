//go:build !linux

package lab

import (
	"errors"
	"net/netip"
	"sync"

	"github.com/ringrun/ringrun/ring/slow"
)

// A Host is a simulated machine. Hosts need Linux network namespaces, so on this platform none can be created.
type Host struct {
	Addr, Addr6 netip.Addr

	mu      sync.Mutex
	blocked map[netip.Addr]int
}

func (s *Site) Host() (*Host, error) { return nil, Possible() }

func (n *Net) Pair(slow.Line) ([]*Host, error) { return nil, Possible() }

func (n *Net) Hosts(int, slow.Line) ([]*Host, error) { return nil, Possible() }

func (h *Host) Do(func() error) error { return Possible() }

func (h *Host) Command(args ...string) []string { return args }

func (h *Host) Move(*Site) error { return Possible() }

// Possible returns why hosts cannot be made here.
func Possible() error { return errors.New("lab: hosts need Linux") }

// Enter does nothing on this platform.
func Enter() (status int, ran bool) { return 0, false }
