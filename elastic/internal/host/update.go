package host

// The update of one step. It begins with a barrier, so nothing changes before every member is bound to finish the step.
// From then on the means stay as they are, and the old values of each block are in a known place:
//
//	phase      the old values are
//	free       in the block
//	claimed    in the block, while the member copies them
//	saved      in that member's slot, while it changes the block
//	done       not needed
//
// So any member can finish alone, whatever the others do meanwhile.

// maxArrays is how many arrays a parameter has at most: its weights, and two of the optimizer.
const maxArrays = 3

// Arrays are the weights of a parameter and the optimizer's state of it, or the same range of each. Unused ones are empty.
type Arrays [maxArrays][]byte

func (a Arrays) part(lo, hi int) Arrays {
	for i := range a {
		if len(a[i]) > 0 {
			a[i] = a[i][lo:hi]
		}
	}
	return a
}

// An ApplyFunc updates a range of a parameter, which begins at an offset in bytes. The result must not depend on how the
// ranges are cut, or on where the arrays lie.
type ApplyFunc func(param, offset int, arrays Arrays)

// A block is a range of a parameter that one member updates.
type block struct {
	param, offset int
	shared        Arrays // in the file
	own           Arrays // where the program reads it
}

// A progress is the word of a block: the number of the update's barrier, the phase, and the member that has claimed it.
type progress uint64

const (
	claimed = 1 + iota
	saved
	done

	memberBits = 16
	phaseBits  = 2
)

func progressOf(barrier uint64, phase, member int) progress {
	return progress((barrier<<phaseBits|uint64(phase))<<memberBits | uint64(member))
}

func (p progress) member() int { return int(p & (1<<memberBits - 1)) }

// An update divides the blocks of a model among a team.
type update struct {
	team    *Team
	blocks  []block
	wordsAt int // the offset of their progress in the file
	slotsAt int // and that of the members' slots
}

const slotBytes = maxArrays * BlockBytes

func (u *update) progress(block int) progress {
	return progress(u.team.word(u.wordsAt + 8*block).Load())
}

// enter sets the phase of a block. Later writes could overtake a plain store.
func (u *update) enter(block, phase int) {
	u.team.word(u.wordsAt + 8*block).Swap(uint64(progressOf(u.team.barriers, phase, u.team.Member)))
}

// reached reports whether a block is in a phase of the current update, or further.
func (u *update) reached(p progress, phase int) bool {
	return p >= progressOf(u.team.barriers, phase, 0)
}

func (u *update) slot(member int) (slot Arrays) {
	for i := range slot {
		slot[i] = u.team.memory[u.slotsAt+member*slotBytes+i*BlockBytes:][:BlockBytes]
	}
	return slot
}

func (u *update) copy(to, from Arrays) {
	for i := range to {
		u.team.pause()
		copy(to[i], from[i])
	}
}

// run returns when the program sees all blocks updated. Unless the outcome is passed, some are in private pages.
func (u *update) run(signature uint64, apply ApplyFunc) outcome {
	result := u.team.barrier(signature)
	if result == passed {
		u.work(apply)
		result = u.awaitAll()
	}

	if result != passed {
		u.finishAlone(apply)
	}
	return result
}

// work updates blocks as long as there are free ones.
func (u *update) work(apply ApplyFunc) {
	t := u.team
	slot := u.slot(t.Member)
	least := progressOf(t.barriers, claimed, 0)
	mark := progressOf(t.barriers, claimed, t.Member)

	for i := range t.claim(u.wordsAt, len(u.blocks), uint64(least), uint64(mark)) {
		b := &u.blocks[i]
		u.copy(slot, b.shared)
		u.enter(i, saved)
		apply(b.param, b.offset, b.shared)
		u.enter(i, done)
	}
}

func (u *update) awaitAll() outcome {
	for i := range u.blocks {
		if !u.team.await(func() bool { return u.reached(u.progress(i), done) }) {
			return ended
		}
	}
	return passed
}

// finishAlone updates private copies of the blocks that are not done. It chooses them first: a page that becomes private
// may also hold a part of the next block, which then no longer follows the file.
func (u *update) finishAlone(apply ApplyFunc) {
	var open []int
	for i := range u.blocks {
		if !u.reached(u.progress(i), done) {
			open = append(open, i)
		}
	}

	for _, i := range open {
		if b := &u.blocks[i]; !u.takeCopy(i) {
			apply(b.param, b.offset, b.own)
		}
	}
}

// takeCopy gives the program the old values of a block, or the new ones, and reports whether they are the new ones. The
// member that has the block may be running, so a copy counts only if the phase has stayed the same.
func (u *update) takeCopy(i int) (updated bool) {
	b := &u.blocks[i]
	for {
		before := u.progress(i)
		from := b.shared
		if u.reached(before, saved) && !u.reached(before, done) {
			from = u.slot(before.member())
		}

		u.copy(b.own, from)
		if progress(u.team.word(u.wordsAt+8*i).Add(0)) == before { // a load could overtake those of the copy
			return u.reached(before, done)
		}
	}
}
