package transfer

import (
	"io"
	"math/rand/v2"
	"testing"
)

// A needer finds its parameters in the wanted state, whatever comes before them, and a donor holds only the rest.
func TestShiftedParameters(t *testing.T) {
	const pieces = 6
	params := make([]byte, pieces*PieceBytes)
	rand.NewChaCha8([32]byte{}).Read(params)
	described := func(before int) *Mover {
		m := &Mover{Save: func(w io.Writer) error {
			w.Write(params[1:][:before])
			Anchor(w)
			_, err := w.Write(params)
			return err
		}}
		if _, _, _, err := m.Describe(); err != nil {
			t.Fatal(err)
		}
		return m
	}

	lengths := []int{5, 70, PieceBytes + 5, 2*PieceBytes + 9}
	for _, theirs := range lengths {
		for _, mine := range lengths {
			donor, needer := described(theirs), described(mine)
			if err := needer.resumePartial(donor.own); err != nil {
				t.Fatal(err)
			}
			w := newWindow(needer.partial.missingBitmap(), fetchSilent)
			if _, err := donor.scan(w.receiver(t.Context())); err != nil {
				t.Fatal(err)
			}

			for i, piece := range needer.partial.pieces {
				missing, held := piece == nil, w.slots[i] != nil
				if missing != held || (missing && i*PieceBytes >= theirs) {
					t.Errorf("after %d bytes, and here %d: piece %d is missing %t, and held %t", theirs, mine, i, missing, held)
				}
			}
		}
	}
}
