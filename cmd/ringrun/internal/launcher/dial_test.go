package launcher

import (
	"net/netip"
	"os"
	"regexp"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
)

// Before any worker runs it is said if a host has no room for them all, and once, for all
// hosts, if they will be many for its processors.
func TestFits(t *testing.T) {
	room := doctor.Capacity{Processors: 2, Memory: 64 * 18 << 20}
	for _, tt := range []struct {
		slots     [2]int
		err, note string // patterns
	}{
		{[2]int{2, 16}, "", ""},
		{[2]int{17, 60}, "", `17 workers share 2 CPUs of host a; 60 workers share 2 CPUs of host b: .*\n$`},
		{[2]int{1, 65}, "65 workers on host b: there is room for 64, .* memory", ""},
	} {
		out, err := os.CreateTemp(t.TempDir(), "out")
		if err != nil {
			t.Fatal(err)
		}
		defer out.Close()
		o := options{n: tt.slots[0] + tt.slots[1]}
		for i, n := range tt.slots {
			for range n {
				o.place = append(o.place, i)
			}
		}
		x := &dialer{opts: &o, out: console.NewPrinter(out, out)}
		x.conns = []*agent.Conn{{Host: hosts.Host{Name: "a"}, Capacity: room}, {Host: hosts.Host{Name: "b"}, Capacity: room}}
		err = x.checkCapacity()
		if (err == nil) != (tt.err == "") || err != nil && !regexp.MustCompile(tt.err).MatchString(err.Error()) {
			t.Errorf("%v: %v, want %q", tt.slots, err, tt.err)
		}
		text, err := os.ReadFile(out.Name())
		if err != nil || (len(text) == 0) != (tt.note == "") || !regexp.MustCompile(tt.note).Match(text) {
			t.Errorf("%v: it says %q, want %q", tt.slots, text, tt.note)
		}
	}
}

// Behind a router that translates addresses, workers listen at the host's own
// address and tell the others that of the router.
func TestBindBehindRouter(t *testing.T) {
	own := paths.Address{IP: netip.MustParseAddr("10.0.0.1"), Bits: 24, Iface: "eth0"}
	outside := paths.Address{IP: netip.MustParseAddr("203.0.113.5"), SSH: true}
	for _, tt := range []struct {
		at              paths.Address
		bind, advertise string
	}{
		{own, "10.0.0.1", ""}, {outside, "10.0.0.1", "203.0.113.5"}, {paths.Address{}, "", ""},
	} {
		var c agent.Conn
		c.Use(tt.at, []paths.Address{outside, own})
		if bind, advertise := c.Bind(); bind != tt.bind || advertise != tt.advertise {
			t.Errorf("%v: bind %q, advertise %q; want %q, %q", tt.at, bind, advertise, tt.bind, tt.advertise)
		}
	}
}
