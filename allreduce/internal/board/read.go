package board

// Read calls read with the vectors of all peers, by rank, if all of these are in the arenas. They do not change before it
// has returned on every peer.
func (b *Board) Read(t *Task, read func(all [][]byte)) error {
	all, err := b.locateVectors(t)
	if err != nil || !all {
		return err
	}

	b.count(len(t.X) / b.size * (b.size - 1))
	read(b.terms.Vectors)
	return b.finishReads()
}
