package shm

import "testing"

func TestSeatWanted(t *testing.T) {
	for name, tt := range map[string]struct {
		seats, words [3]uint64
		want         bool
	}{
		"alone on the seat":        {[3]uint64{1, 2, 3}, [3]uint64{0, 0, 0}, false},
		"a neighbor is behind":     {[3]uint64{1, 2, 1}, [3]uint64{1, 0, 0}, true},
		"the neighbor waits too":   {[3]uint64{1, 2, 1}, [3]uint64{1, 0, 1}, false},
		"an unpinned peer is late": {[3]uint64{1, noSeat, 1}, [3]uint64{1, 0, 1}, true},
		"we are not pinned":        {[3]uint64{noSeat, 1, 2}, [3]uint64{1, 0, 1}, true},
	} {
		var b board
		for rank, seat := range tt.seats {
			b.mem = append(b.mem, make([]byte, 2*pageBytes))
			b.seatWord(rank).Store(seat)
			b.word(rank, 0).Store(tt.words[rank])
		}

		if got := b.seatWanted(0, 1); got != tt.want {
			t.Errorf("%s: %t, want %t", name, got, tt.want)
		}
	}
}
