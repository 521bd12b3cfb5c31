package board

import (
	"testing"
	"time"
)

// A copier takes the way that was faster when it was tried, for each class of
// size, and tries the other one again.
func TestCopierChooses(t *testing.T) {
	k := copier{special: func(to, from []byte) { copy(to, from) }, share: 0.6}
	k.nanos[kindOf(false)][17], k.nanos[kindOf(true)][17] = 9000, 3000 // for 64 KiB
	k.nanos[kindOf(false)][21], k.nanos[kindOf(true)][21] = 3000, 9000 // for 1 MiB
	for _, tt := range []struct {
		turn  uint64
		bytes int
		other bool
	}{
		{tryFor, 64 << 10, true}, {tryFor, 1 << 20, false}, {tryFor, 4 << 10, false},
		{tryEvery, 64 << 10, false}, {tryEvery, 1 << 20, true}, {tryEvery + tryFor, 64 << 10, true},
	} {
		if k.begin(tt.turn, tt.bytes); k.useSpecial != tt.other {
			t.Errorf("turn %d, %d bytes: the other way is %t, want %t", tt.turn, tt.bytes, k.useSpecial, tt.other)
		}
	}
	k.begin(2*tryEvery+tryFor-1, 64<<10) // the plain one is tried, and timed
	k.began = k.began.Add(-time.Hour)    // somebody else had the processor
	before := k.nanos[kindOf(false)][17]
	if k.end(); k.nanos[kindOf(false)][17] <= before || k.nanos[kindOf(false)][17] > worst*before {
		t.Errorf("after a turn of an hour %v ns are expected, before it %v", k.nanos[kindOf(false)][17], before)
	}
}
