package stats

import (
	"regexp"
	"testing"
)

// TestSlowLink checks that a slow link is not taken for a lack of processors. In each case four peers send 200 kB in a
// step of 60 ms, most of which 30 Mbit/s explain.
func TestSlowLink(t *testing.T) {
	const slow, fast, unmeasured = 30e6 / 8, 1e9, 0
	for _, tt := range []struct {
		name       string
		bandwidth  float64
		starved    float64 // of p1
		want, wont string  // patterns
	}{
		{"idle hosts", slow, 0, "network.* 30 Mbit/s.*ringrun doctor", "CPU|busy"},
		{"a busy host", slow, 0.9, "network.* 30 Mbit/s.*ringrun doctor", "CPU|busy"},
		{"slow since the measurement", fast, 0, "network.*ringrun doctor", "CPU|busy|bit/s"},
		{"slow since the measurement, and a busy host", fast, 0.9, "network.*ringrun doctor.*If no link is slow.* p1", "CPU|bit/s"},
		{"no measurement, and a busy host", unmeasured, 0.9, "network.*ringrun doctor.*If no link is slow.* p1", "CPU|bit/s"},
	} {
		others := peerStep{pass: 2 * milli, sent: 200e3, Circumstances: Circumstances{Remote: true}}
		p1 := others
		p1.Starved = tt.starved
		s := onePeer(60*milli, others, p1)
		s.Bandwidth = tt.bandwidth

		got := s.Warning()
		if !regexp.MustCompile(tt.want).MatchString(got) || regexp.MustCompile(tt.wont).MatchString(got) {
			t.Errorf("%s: %q, want %q without %q", tt.name, got, tt.want, tt.wont)
		}
	}
}
