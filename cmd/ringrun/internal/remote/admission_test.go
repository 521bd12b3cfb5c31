package remote

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestWhichLoginsAreRepeated(t *testing.T) {
	const closed = "kex_exchange_identification: Connection closed by remote host\r\nConnection closed by UNKNOWN port 65535\r\n"
	for _, tt := range []struct {
		output string
		want   []time.Duration
	}{
		{"ssh: connect to host a port 22: Connection refused\r\n", refusedPauses},
		{"channel 0: open failed: connect failed: Connection refused\r\nstdio forwarding failed\r\n" + closed, refusedPauses},
		{"kex_exchange_identification: read: Connection reset by peer\r\n", closedPauses},
		{"Connection closed by 10.0.0.2 port 22\r\n", closedPauses},
		{"ssh_dispatch_run_fatal: Connection to 10.0.0.2 port 22: Broken pipe\r\n", closedPauses},
		{"Welcome to the gate\n" + closed, closedPauses},
		{"ada@gate: Permission denied (publickey).\r\n" + closed, nil},
		{"Host key verification failed.\r\n" + closed, nil},
		{"channel 0: open failed: connect failed: No route to host\r\n" + closed, nil},
		{"ssh: connect to host a port 22: Connection timed out\r\n", nil},
		{"", nil},
	} {
		if got := pausesAfter(tt.output); !slices.Equal(got, tt.want) {
			t.Errorf("the pauses after %q are %v, want %v", tt.output, got, tt.want)
		}
	}
}

func TestFewLoginsAreUnderWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logins := NewLogins(nil, false)
		begin := time.Now()
		take := func(want time.Duration) (free func()) {
			t.Helper()
			free, err := logins.takeSlot(t.Context())
			if waited := time.Since(begin); err != nil || waited != want {
				t.Fatalf("a login begins after %v with error %v, want %v", waited, err, want)
			}
			return free
		}

		// One login ends, and the hosts of the others are dead.
		time.AfterFunc(slotTime/2, take(0))
		for range mostLogins - 1 {
			take(0)
		}
		take(slotTime / 2)
		take(slotTime)
	})
}
