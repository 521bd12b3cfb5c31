package paths

import (
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/bench/lab/labtest"
)

// Only who has the token is answered, and only the right name counts.
func TestTry(t *testing.T) {
	if !labtest.OnHost(t) {
		return
	}

	token, name, other := Token{1}, Token{2}, Token{3}
	d, err := Open(token, name)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	mute, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer mute.Close()
	loopback := []netip.Addr{netip.MustParseAddr("127.0.0.1")}
	for _, tt := range []struct {
		token Token
		to    Target
		want  Result
	}{
		{token, Target{name, d.Port, loopback}, Result{Reached: true}},
		{token, Target{other, d.Port, loopback}, Result{Why: "another host answers"}},
		{other, Target{name, d.Port, loopback}, Result{Why: "another host answers"}},
		{token, Target{name, 1, loopback}, Result{Why: "refused"}},
	} {
		if got := Try(t.Context(), tt.token, []Target{tt.to})[0][0]; got != tt.want {
			t.Errorf("%+v: %+v, want %+v", tt.to, got, tt.want)
		}
	}
	silent := Target{name, mute.Addr().(*net.TCPAddr).Port, loopback}
	if got := Try(t.Context(), token, []Target{silent})[0][0]; got.Why != "no answer" {
		t.Errorf("who accepts and says nothing: %+v", got)
	}
}

func TestFilter(t *testing.T) {
	for list, want := range map[string]string{
		"10.1.0.0/16":    "10.1.2.3 (eth0), 10.1.9.9 (wg0)",
		"eth0,wg0":       "10.1.2.3 (eth0), fd00::1 (eth0), 10.1.9.9 (wg0)",
		"10.1.9.9, eth7": "10.1.9.9 (wg0)",
		"fd00::/8":       "fd00::1 (eth0)",
	} {
		var f Filter
		if err := f.Set(list); err != nil {
			t.Errorf("%s: %v", list, err)
		}
		var got []string
		for _, s := range []string{"10.1.2.3 eth0", "fd00::1 eth0", "10.1.9.9 wg0", "192.0.2.1 eth1"} {
			ip, iface, _ := strings.Cut(s, " ")
			if a := (Address{IP: netip.MustParseAddr(ip), Iface: iface}); f.Lets(a) {
				got = append(got, a.String())
			}
		}
		if g := strings.Join(got, ", "); g != want {
			t.Errorf("%s: %s, want %s", list, g, want)
		}
	}
	for _, bad := range []string{"", "10.1/16", "a,,b", "10.0.0.0/99"} {
		if err := new(Filter).Set(bad); err == nil {
			t.Errorf("%q: no error", bad)
		}
	}
}

func TestOwn(t *testing.T) {
	own, err := Own()
	if err != nil || len(own) == 0 {
		t.Fatalf("%v, %v", own, err)
	}
	for _, a := range own {
		if !a.IP.IsLoopback() && !a.IP.IsGlobalUnicast() || a.Iface == "" || !netip.PrefixFrom(a.IP, a.Bits).IsValid() {
			t.Errorf("%+v", a)
		}
	}
}
