package network

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
)

// A fabric is a network that the hosts of a test have. Nil functions match nothing.
type fabric struct {
	iface string // "": the addresses are those of routers
	isSSH bool
	mbits float64

	address func(host int) string    // default: 10.NETWORK.0.HOST, from 1
	samples func(host int) []float64 // in Mbit/s; default: mbits
	blocks  func(from, to int) bool
	loses   func(from, to int) bool
}

// measure returns the survey of n hosts, named a, b and so on, that have these networks.
func measure(n int, fabrics ...fabric) survey {
	address := func(network, host int) netip.Addr {
		if f := fabrics[network]; f.address != nil {
			return netip.MustParseAddr(f.address(host))
		}
		return netip.MustParseAddr(fmt.Sprintf("10.%d.0.%d", network+1, host+1))
	}

	s := make(survey, n)
	samples := map[*candidate][]float64{}
	for to := range s {
		s[to].name = string(rune('a' + to))
		for network, f := range fabrics {
			c := &candidate{Address: paths.Address{IP: address(network, to), Iface: f.iface, SSH: f.isSSH}}
			for from := range s {
				switch {
				case from == to:
				case f.blocks != nil && f.blocks(from, to):
					c.paths = append(c.paths, path{from: from, Result: paths.Result{Why: "no answer"}})
				default:
					loses := f.loses != nil && f.loses(from, to)
					c.paths = append(c.paths, path{paths.Result{Reached: true}, from, address(network, from), loses})
				}
			}
			s[to].candidates = append(s[to].candidates, c)
			samples[c] = []float64{f.mbits}
			if f.samples != nil {
				samples[c] = f.samples(to)
			}
		}
	}

	for _, finalists := range s.finalists() {
		if len(finalists) < 2 {
			continue
		}
		for _, c := range finalists {
			for _, mbits := range slices.Sorted(slices.Values(samples[c])) {
				c.rates = append(c.rates, mbits*1e6/8)
			}
		}
	}
	return s
}

func always(_, _ int) bool { return true }

// betweenRacks matches the paths between racks of two hosts.
func betweenRacks(from, to int) bool { return from/2 != to/2 }

func inRack(host int) string { return fmt.Sprintf("10.9.%d.%d", host/2, host+1) }

// TestAllHostsChooseOneNetwork has four hosts.
func TestAllHostsChooseOneNetwork(t *testing.T) {
	lan := fabric{iface: "eth0", isSSH: true, mbits: 940}
	for _, tt := range []struct {
		name    string
		fabrics []fabric
		want    int
	}{
		{"a VPN that ssh uses", []fabric{{iface: "tun0", isSSH: true, mbits: 30}, {iface: "eth0", mbits: 940}}, 1},
		{"a subnet for each rack", []fabric{lan, {iface: "ib0", mbits: 9400, address: inRack}}, 1},
		{"racks that are not connected", []fabric{{iface: "ib0", mbits: 9400, address: inRack, blocks: betweenRacks}, lan}, 1},
		{"jumbo frames are dropped", []fabric{{iface: "eth1", isSSH: true, mbits: 9400, loses: always}, {iface: "eth0", mbits: 94}}, 1},
		{"only between the racks", []fabric{{iface: "eth1", mbits: 9400, loses: betweenRacks}, lan}, 1},
		{"only between two hosts", []fabric{{iface: "eth1", mbits: 9400, loses: func(from, to int) bool { return from+to == 1 }}, lan}, 1},
		{"lossy, but the only one that connects", []fabric{{iface: "docker0", blocks: always}, {iface: "eth0", loses: always}}, 1},
		{"only the first host is reached by ssh's network", []fabric{
			{iface: "eth0", isSSH: true, mbits: 940, blocks: func(from, to int) bool { return from != 0 && to != 0 }}, {iface: "eth1", mbits: 940}}, 1},
		{"one slow link in the fast network", []fabric{
			{iface: "eth1", samples: func(host int) []float64 { return []float64{[]float64{9400, 9400, 94, 9400}[host]} }}, lan}, 1},
		{"about equal: ssh's", []fabric{{iface: "eth1", mbits: 1200}, lan}, 1},
		{"about equal: not the routers'", []fabric{{isSSH: true, mbits: 1000}, {iface: "eth0", mbits: 940}}, 1},
		{"about equal: IPv4", []fabric{
			{iface: "eth0", mbits: 1000, address: func(host int) string { return fmt.Sprint("fd00::", host+1) }}, {iface: "eth0", mbits: 940}}, 1},
		{"about equal: the first", []fabric{{iface: "eth0", mbits: 900}, {iface: "eth1", mbits: 940}}, 0},
		{"two fast ones, and ssh's", []fabric{lan, {iface: "eth1", mbits: 9000}, {iface: "eth2", mbits: 9400}}, 1},
		{"one stalled sample of the fast one", []fabric{lan, {iface: "eth1", samples: func(int) []float64 { return []float64{0, 9000, 9400} }}}, 1},
	} {
		s := measure(4, tt.fabrics...)
		for i, choice := range s.choose() {
			if want := s[i].candidates[tt.want].Address; choice.Address != want || !choice.IsReached() {
				t.Errorf("%s: host %s is reached at %s, want %s", tt.name, choice.Host, choice, want)
			}
		}
	}
}

// TestNoiseDoesNotChoose slows two of the three samples of each address by any amount, and the third by up to 30 %.
func TestNoiseDoesNotChoose(t *testing.T) {
	for seed := range uint64(500) {
		random := rand.New(rand.NewPCG(seed, 0))
		noisy := func(int) []float64 {
			return []float64{1000 * random.Float64(), 1000 * random.Float64(), 1000 - 300*random.Float64()}
		}
		s := measure(2+int(seed%4), fabric{iface: "eth0", samples: noisy}, fabric{iface: "eth1", isSSH: true, samples: noisy})
		for _, choice := range s.choose() {
			if choice.Address.Iface != "eth1" {
				t.Fatalf("seed %d: host %s is reached at %s, want the address of ssh", seed, choice.Host, choice)
			}
		}
	}
}

// TestLateHostJoinsTheRunsNetwork checks that a run's own traffic, which makes its network seem slow, does not matter.
func TestLateHostJoinsTheRunsNetwork(t *testing.T) {
	for _, tt := range []struct {
		loses func(from, to int) bool
		want  string
	}{{nil, "eth1"}, {always, "eth0"}} {
		s := measure(3, fabric{iface: "eth0", isSSH: true, mbits: 940}, fabric{iface: "eth1", mbits: 300, loses: tt.loses})
		for i := range 2 {
			s[i].inUse = s[i].candidates[1].IP
			s[i].candidates = nil
		}
		if got := s.choose()[2]; got.Address.Iface != tt.want {
			t.Errorf("the late host is reached at %s, want %s", got, tt.want)
		}
	}
}

func TestChoiceSaysWhatWasMeasured(t *testing.T) {
	lan := fabric{iface: "eth0", isSSH: true, mbits: 940}
	first := func(fabrics ...fabric) Choice { return measure(2, fabrics...).choose()[0] }
	vpn := first(lan, fabric{iface: "tun0", mbits: 30}, fabric{iface: "wlan0", mbits: 200})
	lossy := first(lan, fabric{iface: "eth1", loses: always})
	blocked := first(fabric{iface: "eth0", blocks: always})

	for _, tt := range []struct{ got, want any }{
		{first(lan).String(), "10.1.0.1 (eth0)"},
		{vpn.String(), "10.1.0.1 (eth0, measured 940 Mbit/s, against 200 Mbit/s at 10.3.0.1)"},
		{vpn.Beats(netip.MustParseAddr("10.2.0.1")), true},
		{first(lan, fabric{iface: "eth1", mbits: 1100}).String(), "10.1.0.1 (eth0, measured 940 Mbit/s, not clearly different from 1.1 Gbit/s at 10.2.0.1)"},
		{first(lan, fabric{iface: "eth1", mbits: 900}).Beats(netip.MustParseAddr("10.2.0.1")), false},
		{fmt.Sprint(lossy.Lossy()), "[10.2.0.1 (eth1)]"},
		{lossy.Losing(), ""},
		{first(fabric{iface: "eth0", loses: always}).Losing(), "b"},
		{blocked.IsReached(), false},
		{blocked.Unreached(), "b"},
		{blocked.Failures(), "10.1.0.1 (eth0): no answer"},
	} {
		if tt.got != tt.want {
			t.Errorf("got %v, want %v", tt.got, tt.want)
		}
	}
}

func TestPredecessor(t *testing.T) {
	for _, tt := range []struct {
		host    int
		senders []int
		want    int
	}{{0, []int{1, 2, 3}, 3}, {2, []int{0, 1, 3}, 1}, {3, []int{0, 1}, 1}, {1, []int{2}, 2}} {
		if got := predecessor(tt.host, tt.senders); got != tt.want {
			t.Errorf("predecessor(%d, %v) = %d, want %d", tt.host, tt.senders, got, tt.want)
		}
	}
}

func TestAllowedHasTheRoutersAddress(t *testing.T) {
	own := paths.Address{IP: netip.MustParseAddr("10.0.0.1"), Iface: "eth0"}
	c := &agent.Conn{Host: hosts.Host{Name: "me@203.0.113.5"}, Server: "10.0.0.1", Addresses: []paths.Address{own}}
	got, err := Allowed(c, nil, paths.Filter{})
	if err != nil || fmt.Sprint(got) != "[10.0.0.1 (eth0) 203.0.113.5]" || !got[0].SSH {
		t.Errorf("got %v, %v", got, err)
	}
}
