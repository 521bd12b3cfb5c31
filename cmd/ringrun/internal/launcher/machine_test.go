package launcher

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
)

// The first launcher was started with -H localhost,second,third. Each case gives the names by which a launcher that
// attaches reaches these hosts, with "here" for its own.
func TestAttachKnowsItsOwnHost(t *testing.T) {
	all := []string{"localhost", "second", "third"}
	first, second := all[:1], all[1:2]

	for name, tt := range map[string]struct {
		machines string
		here     jobs.Machine
		want     string
	}{
		"on the first":      {"a b c", jobs.Machine{Name: "a", Posts: first}, "here second third"},
		"on the second":     {"a b c", jobs.Machine{Name: "b", Posts: second}, "a here third"},
		"on a login node":   {"a b c", jobs.Machine{Name: "login", Posts: all}, "a second third"},
		"renamed, live":     {"a b c", jobs.Machine{Name: "new", Posts: first, Agents: first}, "here second third"},
		"renamed, finished": {"a b c", jobs.Machine{Name: "new", Posts: first, Hardware: "card of localhost"}, "here second third"},

		"one name":               {"u u u", jobs.Machine{Name: "u", Posts: second}, "192.0.2.1 here third"},
		"one name, on the first": {"u u u", jobs.Machine{Name: "u", Posts: first}, "here second third"},
		"one name and one home":  {"u u u", jobs.Machine{Name: "u", Posts: all, Agents: second}, "192.0.2.1 here third"},
		"an outside namesake":    {"a b c", jobs.Machine{Name: "a"}, "192.0.2.1 second third"},
	} {
		var c jobs.Charter
		for i, machine := range strings.Fields(tt.machines) {
			c.Hosts = append(c.Hosts, jobs.Host{Label: all[i], Name: all[i], Machine: machine, Hardware: "card of " + all[i], IsOrigin: i == 0})
		}
		c.Origin = c.Hosts[0].Machine
		c.Hosts[0].At.IP = netip.MustParseAddr("192.0.2.1")

		var names []string
		for _, entry := range c.Hosts {
			h := hostOf(entry, c, tt.here)
			if h.Local {
				h.Name = "here"
			}
			names = append(names, h.Name)
		}
		if got := strings.Join(names, " "); got != tt.want {
			t.Errorf("%s: %s, want %s", name, got, tt.want)
		}
	}
}
