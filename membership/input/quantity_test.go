package input

import (
	"strings"
	"testing"
	"time"
)

func TestSize(t *testing.T) {
	for s, want := range map[string]int64{
		"4": 4, "0": 0, "64K": 64 << 10, "64k": 64 << 10, "64kb": 64 << 10, "1 MB": 1 << 20, "1.5M": 3 << 19, "1GiB": 1 << 30, " 2 gigabytes": 2 << 30,
		"12 bytes": 12, "1e3": 1000, ".5K": 512, "1\u00a0GB": 1 << 30, "1T": 1 << 40,
	} {
		if got, err := Size(s); int64(int(want)) == want && (got != int(want) || err != nil) { // else it needs an int of 64 bits
			t.Errorf("%q: %d, %v; want %d", s, got, err, want)
		}
	}
	refuse(t, func(s string) error { _, err := Size(s); return err }, map[string]string{
		"": "not a size", "x": "not a size", "-1": "not a size", "1.2.3K": "not a size", "1X": "not a size", "2T": "at most", "1.0001K": "not a size", "Ki": "not a size",
		"64Kb": "bits: write 64KB", "10 Gbit": "bits: write 10GB", "1GB/s": "a rate", "1,5 GB": "write 1.5", "0x10": "not a size", "NaN": "not a size", "1e999": "not a size", "5i": "not a size",
	})
}

func TestRate(t *testing.T) {
	for s, want := range map[string]float64{
		"10Gbit": 1.25e9, "10Gb": 1.25e9, "10Gb/s": 1.25e9, "10 Gb/s": 1.25e9, "10Gbps": 1.25e9, "10gbps": 1.25e9, "10 GBit/s": 1.25e9, "10GBIT": 1.25e9,
		"10000Mb/s": 1.25e9, "10 gigabits per second": 1.25e9, "10 Gbit/sec": 1.25e9, "1 Gibit": 1 << 27, "100000bit": 12500,
	} {
		if got, bits, err := Rate(s); got != want || !bits || err != nil {
			t.Errorf("%q: %v, in bits: %v, %v; want %v", s, got, bits, err, want)
		}
	}
	for s, want := range map[string]float64{
		"10GB": 1e10, "10GBps": 1e10, "10GB/s": 1e10, "118MB": 118e6, "1.5 GB/s": 1.5e9, "5kB": 5000, "1GiB/s": 1 << 30, "2 gigabytes": 2e9,
	} {
		if got, bits, err := Rate(s); got != want || bits || err != nil {
			t.Errorf("%q: %v, in bits: %v, %v; want %v", s, got, bits, err, want)
		}
	}
	refuse(t, func(s string) error { _, _, err := Rate(s); return err }, map[string]string{
		"10G": "10Gbit or 10GB", "10": "10bit or 10B", "10gb/s": "10Gbit or 10GB", "10mb": "10Mbit or 10MB", "10GBPS": "10Gbit or 10GB",
		"": "not a bandwidth", "Gbit": "not a bandwidth", "-1MB": "not a bandwidth", "NaNMB": "not a bandwidth", "1GB/h": "not a bandwidth", "1,5GB": "write 1.5", "0GB": "not a bandwidth", "1e9TB": "not a bandwidth",
	})
}

func TestCount(t *testing.T) {
	for s, want := range map[string]int64{"25M": 25e6, "1.5k": 1500, "7B": 7e9, "12": 12, "1 M": 1e6, "1.1T": 11e11} {
		if got, err := Count(s); int64(int(want)) == want && (got != int(want) || err != nil) { // else it needs an int of 64 bits
			t.Errorf("%q: %d, %v; want %d", s, got, err, want)
		}
	}
	refuse(t, func(s string) error { _, err := Count(s); return err }, map[string]string{"0": "not a number", "M": "not a number", "1e99": "not a number", "1,000": "write 1.5", "5Mb": "not a number"})
	for s, want := range map[string]float64{"0.08": 0.08, "8 %": 0.08, "2": 2} {
		if got, err := Share(s); got != want || err != nil {
			t.Errorf("%q: %v, %v; want %v", s, got, err, want)
		}
	}
	refuse(t, func(s string) error { _, err := Share(s); return err }, map[string]string{"0,08": "write 1.5", "8k": "not a number", "-1": "not a number", "": "not a number"})
	if n, err := Int("010"); n != 10 || err != nil {
		t.Errorf("010: %d, %v", n, err)
	}
	refuse(t, func(s string) error { _, err := Int(s); return err }, map[string]string{"0x10": "not a whole", "1.5": "not a whole", "": "not a whole", "4 5": "not a whole"})
}

func TestDuration(t *testing.T) {
	for s, want := range map[string]time.Duration{
		"90s": 90 * time.Second, "2 min": 2 * time.Minute, "1h30m": 90 * time.Minute, "1 h 30 min": 90 * time.Minute, "1.5 hours": 90 * time.Minute, "500 ms": 500 * time.Millisecond,
		"2d": 48 * time.Hour, "1.5 days": 36 * time.Hour, "01:30:00": 90 * time.Minute, "0": 0, "5 Seconds": 5 * time.Second, "-1s": -time.Second, "- 2 min": -2 * time.Minute,
		"100µs": 100 * time.Microsecond, "100 μs": 100 * time.Microsecond, "2\u00a0s": 2 * time.Second, ".5 s": 500 * time.Millisecond,
	} {
		if got, err := Duration(s); got != want || err != nil {
			t.Errorf("%q: %v, %v; want %v", s, got, err, want)
		}
	}
	refuse(t, func(s string) error { _, err := Duration(s); return err }, map[string]string{
		"90": "write 90s for seconds or 90m for minutes", "1:30": "write 1h30m, or 1m30s", "1,5 s": "write 1.5", "": "not a time", "s": "not a time", "2 weeks": "not a time", "9999999d": "not a time",
		"200 years": "not a time", "106751d 106751d": "not a time", "-": "not a time", "1s x": "not a time",
	})
}

// refuse wants an error for each s, with these words.
func refuse(t *testing.T, parse func(string) error, all map[string]string) {
	t.Helper()
	for s, want := range all {
		if err := parse(s); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v; want %q", s, err, want)
		}
	}
}
