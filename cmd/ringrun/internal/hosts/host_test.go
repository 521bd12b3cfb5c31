package hosts

import (
	"crypto/rand"
	"io"
	"net"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/reach"
)

func TestBindAddress(t *testing.T) {
	outside := "" // an address of this host beyond loopback, if it has one
	if own, _ := reach.Own(); len(own) > 0 {
		outside = own[0].Addr().String()
	}
	for _, tt := range []struct {
		reached, toward []string
		want            string
	}{
		{nil, nil, "127.0.0.1"},
		{nil, []string{"127.0.0.1"}, "127.0.0.1"},
		{nil, []string{"::1"}, "::1"},
	} {
		if net.ParseIP(tt.want).Equal(net.IPv6loopback) && sourceAddress("::1") == nil {
			continue // no IPv6 here
		}
		if got := BindAddress(tt.reached, tt.toward); got != tt.want {
			t.Errorf("bindAddress(%q, %q) = %s, want %s", tt.reached, tt.toward, got, tt.want)
		}
	}
	if outside == "" {
		t.Skip("this machine has loopback only")
	}
	for _, tt := range []struct{ reached, toward []string }{
		{[]string{"127.0.0.1", outside}, []string{"127.0.0.1"}},
		{nil, []string{"127.0.0.1", outside}},
		{[]string{"192.0.2.1"}, []string{outside}}, // behind a translator: not an address of ours
		{[]string{"localhost.invalid"}, nil},
	} {
		if got := BindAddress(tt.reached, tt.toward); got != outside {
			t.Errorf("bindAddress(%q, %q) = %s, want %s", tt.reached, tt.toward, got, outside)
		}
	}
}

func TestParseHosts(t *testing.T) {
	own, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		list string
		want []Host
	}{
		{"a:2,b:1", []Host{{Name: "a", Slots: 2, Local: false}, {Name: "b", Slots: 1, Local: false}}},
		{"a,me@b.example:3", []Host{{Name: "a", Slots: 1, Local: false}, {Name: "me@b.example", Slots: 3, Local: false}}},
		{"localhost:4", []Host{{Name: "localhost", Slots: 4, Local: true}}},
		{own, []Host{{Name: own, Slots: 1, Local: true}}},
		{"127.0.0.1:2,me@localhost", []Host{{Name: "127.0.0.1", Slots: 2, Local: true}, {Name: "me@localhost", Slots: 1, Local: false}}},
		{"[::1]:2", []Host{{Name: "::1", Slots: 2, Local: true}}},
		{"[2001:db8::7],me@[2001:db8::8]:3", []Host{{Name: "2001:db8::7", Slots: 1, Local: false}, {Name: "me@2001:db8::8", Slots: 3, Local: false}}},
		{"[fe80::1%eth0]:2", []Host{{Name: "fe80::1%eth0", Slots: 2, Local: false}}},
		{" a:2, b\n", []Host{{Name: "a", Slots: 2}, {Name: "b", Slots: 1}}},
		{"a b a", []Host{{Name: "a", Slots: 2}, {Name: "b", Slots: 1}}},
		{"a 2 b 4", []Host{{Name: "a", Slots: 2}, {Name: "b", Slots: 4}}}, // $LSB_MCPU_HOSTS
		{"n[08-09,11]:2,m", []Host{{Name: "n08", Slots: 2}, {Name: "n09", Slots: 2}, {Name: "n11", Slots: 2}, {Name: "m", Slots: 1}}},
	} {
		got, err := parseHosts(tt.list)
		if err != nil || !reflect.DeepEqual(got, tt.want) {
			t.Errorf("parseHosts(%q) = %v, %v; want %v", tt.list, got, err, tt.want)
		}
	}
	for list, want := range map[string]string{
		"a,":         `"a," has a comma without a host`,
		"a 2 3":      `"a:2" and "3" both give a number of slots`,
		"a:2 3":      `"a:2" and "3" both give a number of slots`,
		"a:20000000": "host a has more than 16384 slots",
		"n[1-x]":     `"n[1-x]" is not [address]:slots`,
		"n[3-1]":     "is not a range of numbers",
		"a:":         `"" is not a number of slots`,
		"a:-1":       `"-1" is not a number of slots`,
		"::1":        "an IPv6 address must be in brackets",
		"[a]:2":      `"[a]:2" is not [address]:slots`,
		"[::1]2":     `"[::1]2" is not [address]:slots`,
		"]::1[":      `"]::1[" is not [address]:slots`,
		"-oProxy=x":  `"-oProxy=x" is not a host name`,
		"a;reboot":   `"a;reboot" is not a host name`,
		"$(reboot)":  `"$(reboot)" is not a host name`,
		"@a":         `"@a" is not a host name`,
		"me@:2":      `"me@" is not a host name`,
		"me@a@b\x00": "is not a host name",
	} {
		if got, err := parseHosts(list); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("parseHosts(%q) = %v, %v; want an error with %q", list, got, err, want)
		}
	}
}

func TestPlaceWorkers(t *testing.T) {
	hosts := []Host{{Name: "a", Slots: 2}, {Name: "b", Slots: 1}, {Name: "c", Slots: 3}}
	for n, want := range map[int][]int{0: {0, 0, 1, 2, 2, 2}, 1: {0}, 3: {0, 0, 1}, 4: {0, 0, 1, 2}, 6: {0, 0, 1, 2, 2, 2}, 7: nil} {
		got, err := Place(hosts, n)
		if !slices.Equal(got, want) || (err != nil) != (want == nil) {
			t.Errorf("placeWorkers(a:2,b:1,c:3, %d) = %v, %v; want %v", n, got, err, want)
		}
	}
}

// A slip of the finger costs neither memory nor time.
func TestTooManyWorkers(t *testing.T) {
	var hosts []Host
	for range 2 {
		hosts = append(hosts, Host{Name: "a", Slots: MaxWorkers})
	}
	if place, err := Place(hosts, MaxWorkers); len(place) != MaxWorkers || err != nil {
		t.Errorf("%d workers, %v", len(place), err)
	}
	for _, n := range []int{0, MaxWorkers + 1} {
		if _, err := Place(hosts, n); err == nil || !strings.Contains(err.Error(), "at most 16384") {
			t.Errorf("-n %d: %v", n, err)
		}
	}
}

func TestParseListen(t *testing.T) {
	for s, want := range map[string]string{
		"": "", "7464": "127.0.0.1:7464", ":7464": "127.0.0.1:7464", "0.0.0.0:80": "0.0.0.0:80", "[::1]:9": "[::1]:9", "gpu1:9400": "gpu1:9400",
	} {
		if got, err := ParseListen(s); got != want || err != nil {
			t.Errorf("parseListen(%q) = %q, %v; want %q", s, got, err, want)
		}
	}
	for _, s := range []string{"host", "0", ":0", "host:0", "host:http", "1:2:3", "70000", "-1"} {
		if got, err := ParseListen(s); err == nil {
			t.Errorf("parseListen(%q) = %q; want an error", s, got)
		}
	}
}

// A script that prints without end does not fill the memory.
func TestAnswerIsLimited(t *testing.T) {
	l := limited{overflow: func() {}}
	if _, err := io.Copy(&l, io.LimitReader(rand.Reader, 3*maxAnswer)); err != nil || len(l.text) != maxAnswer+1 {
		t.Errorf("%d bytes are kept, %v; want %d", len(l.text), err, maxAnswer+1)
	}
}
