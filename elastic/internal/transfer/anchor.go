package transfer

import "io"

// Anchor notes that the parameters of a model begin here, if w is the writer of a transfer. A needer then finds those
// that it has already, even if what comes before them has another length in its own state. Only the first call counts.
func Anchor(w io.Writer) {
	if a, ok := w.(interface{ anchor() }); ok {
		a.anchor()
	}
}

func (c *cutter) anchor() {
	if c.m.anchor == 0 {
		c.m.anchor = c.m.bytes + int64(len(c.buf))
	}
}

// reuseShifted cuts this peer's state as if its anchor were that of the wanted one, and keeps the pieces that are equal.
func (m *Mover) reuseShifted(have *partial) error {
	shift := have.anchor - m.own.anchor
	if shift == 0 || have.anchor == 0 || len(have.pieces) <= smallState {
		return nil
	}

	padding := (shift%PieceBytes + PieceBytes) % PieceBytes
	first := int((shift - padding) / PieceBytes)
	c := cutter{
		buf:  make([]byte, padding, PieceBytes),
		take: func(i int, hash uint64, b []byte) bool { return first+i >= 0 && have.reuse(first+i, hash, b) },
	}
	if err := m.Save(&c); err != nil {
		return err
	}
	c.close()
	return nil
}
