package slow

import (
	"math"
	"strings"
	"testing"
	"time"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]Line{
		"rate=20mbit,rtt=80ms":            {Rate: 2.5e6, RTT: 80 * time.Millisecond},
		" RTT=1s, rate=1 GB/s ":           {Rate: 1e9, RTT: time.Second},
		"rtt = 5ms":                       {RTT: 5 * time.Millisecond},
		"rtt=80ms,rate=50mbit, loss = 1%": {Rate: 6.25e6, RTT: 80 * time.Millisecond, Loss: 0.01},
		"loss=0.02":                       {Loss: 0.02},
		"rate=20,rtt=80ms":                {},
		"20mbit":                          {},
		"loss=100%":                       {},
		"loss=-1%":                        {},
		"loss=":                           {},
		"loss=0":                          {},
		"":                                {},
		"rtt=-5ms":                        {},
		"rate=20mbit;rtt=80ms":            {},
		"rate=20mbit,rtt=80 mbit":         {},
	} {
		got, err := Parse(text)
		if (err != nil) != (want == Line{}) || err == nil && got != want {
			t.Errorf("%q: %+v, %v; want %+v", text, got, err, want)
		}
	}
}

func TestParseNamesMistakes(t *testing.T) {
	for text, want := range map[string]string{
		"rate=20mbit,rtt=1s,RATE=1mbit": "rate=20mbit and RATE=1mbit: give only one of them",
		"rate=20mbit,rtt=80ms,":         "an extra comma",
		"loss=1%, ,rtt=80ms":            "an extra comma",
	} {
		if _, err := Parse(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v; want %s", text, err, want)
		}
	}
}

// Of 10,000 packets a tenth is lost, of those a tenth again, and so on.
func TestResent(t *testing.T) {
	if bytes, times := (Line{}).resent(1e6); bytes != 0 || times != 0 {
		t.Errorf("a line without loss sends %d bytes again, in %d times", bytes, times)
	}
	bytes, times := Line{Loss: 0.1}.resent(10000 * packet)
	if got, want := float64(bytes)/packet, 10000.0/9; math.Abs(got-want) > 250 || times < 2 {
		t.Errorf("%.0f packets are sent again, in %d times, want about %.0f in about 4", got, times, want)
	}
}
