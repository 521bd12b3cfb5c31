package host

import (
	"iter"
	"os"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"
)

// A Team is one member's handle on the file that the peers of a host share. Pages of the file exist once they are used.
//
//	+-------+---------+----------------------------------+--------------------+-------+------+
//	| ended | unsound | for each member: barriers that   | for each block of  | means | room |
//	|       |         | it has reached, two signatures   | the sum: its claim |       |      |
//	|       |         |                                  | and members' norms |       |      |
//	+-------+---------+----------------------------------+--------------------+-------+------+
//	0       64        128, 256, …
//
// The room belongs to the update. team.py knows the first three parts, too, and has a fourth word for each member.
type Team struct {
	File            *os.File
	Member, Members int
	MeansAt, RoomAt int // offsets in the file
	Steps           int // that the team was used for, as its user counts them

	memory   []byte
	size     Size
	barriers uint64 // that this member has reached
	sums     uint64 // that it has begun

	closed   chan struct{}
	watching sync.WaitGroup

	// pause is called before each access to a word, and within copies. Simulations switch to another member there.
	pause func()
	idle  func(waited time.Duration) // is called between two looks of a wait
}

// Size is what a team's file must hold, in bytes.
type Size struct{ Means, Room, RoomOfEach int }

const (
	endedAt   = 0
	unsoundAt = 64
	lineBytes = 128 // processors fetch cache lines in pairs

	// BlockBytes is the length of a block in each array. The blocks of all arrays fit into the cache of one core.
	BlockBytes = 32 << 10
)

var pageBytes = os.Getpagesize()

func roundUp(n, to int) int { return (n + to - 1) / to * to }

func blocksIn(bytes int) int { return roundUp(bytes, BlockBytes) / BlockBytes }

func claimsAt(members int) int { return lineBytes * (1 + members) }

func (s Size) meansAt(members int) int {
	return roundUp(claimsAt(members)+8*(1+members)*blocksIn(s.Means), pageBytes)
}

func (s Size) roomAt(members int) int { return roundUp(s.meansAt(members)+s.Means, pageBytes) }

func (s Size) fileBytes(members int) int {
	return roundUp(s.roomAt(members)+s.Room+members*s.RoomOfEach, pageBytes)
}

// openTeam maps the file that has arrived in a mailbox.
func openTeam(box mailbox, member, members int, size Size) (*Team, error) {
	if err := checkSystem(); err != nil {
		return nil, err
	}
	file, err := box.receive()
	if err != nil {
		return nil, err
	}

	memory, err := mapShared(file, size.fileBytes(members))
	if err != nil {
		file.Close()
		return nil, err
	}
	t := newTeam(memory, member, members, size)
	t.File = file
	return t, nil
}

func newTeam(memory []byte, member, members int, size Size) *Team {
	return &Team{
		Member: member, Members: members, MeansAt: size.meansAt(members), RoomAt: size.roomAt(members),
		memory: memory, size: size, closed: make(chan struct{}), pause: func() {}, idle: idle,
	}
}

// endWith ends the team when a channel is closed, so that no member waits for a peer that the ring has lost.
func (t *Team) endWith(broken <-chan struct{}) {
	t.watching.Go(func() {
		select {
		case <-broken:
			t.End()
		case <-t.closed:
		}
	})
}

func (t *Team) close() {
	t.End()
	close(t.closed)
	t.watching.Wait()
	unmap(t.memory)
	t.File.Close()
}

func (t *Team) word(at int) *atomic.Uint64 {
	t.pause()
	return (*atomic.Uint64)(unsafe.Pointer(&t.memory[at]))
}

// End tells all members to stop waiting.
func (t *Team) End() { t.word(endedAt).Store(1) }

// Ended reports whether a member has called End.
func (t *Team) Ended() bool { return t.word(endedAt).Load() != 0 }

// Means returns the memory for the mean gradients.
func (t *Team) Means() []byte { return t.memory[t.MeansAt:][:t.size.Means] }

// patience bounds a wait that no broken ring ends. Giving up costs time, never a result.
const patience = 10 * time.Second

// await waits for a condition. If it returns false, the team has ended.
func (t *Team) await(holds func() bool) bool {
	if holds() {
		return true
	}

	for began := time.Now(); !holds(); {
		waited := time.Since(began)
		if t.Ended() || waited > patience {
			t.End()
			return false
		}
		t.idle(waited)
	}
	return true
}

// An outcome is how a barrier has ended.
type outcome int

const (
	passed outcome = iota
	ended          // other members may have passed
	unlike         // no member passes: their signatures differ
)

// barrier waits for all members, and compares their signatures. A member is at most one barrier ahead of another, so it
// needs two places for these.
func (t *Team) barrier(signature uint64) outcome {
	t.barriers++
	reachedBy := func(member int) *atomic.Uint64 { return t.word(lineBytes * (1 + member)) }
	signatureOf := func(member int) *atomic.Uint64 { return t.word(lineBytes*(1+member) + 8 + 8*int(t.barriers%2)) }

	signatureOf(t.Member).Store(signature)
	reachedBy(t.Member).Store(t.barriers)

	for member := range t.Members {
		if !t.await(func() bool { return reachedBy(member).Load() >= t.barriers }) {
			return ended
		}
		if signatureOf(member).Load() != signature {
			t.End()
			return unlike
		}
	}
	return passed
}

// claim yields those of some blocks that no other member has taken. Each has a word, from an offset on, which is below
// least until a member sets it to its mark.
//
// A member begins with its own part, which is in its cache from the last step. Then it helps the others, from the ends
// of their parts.
func (t *Team) claim(wordsAt, blocks int, least, mark uint64) iter.Seq[int] {
	first := blocks * t.Member / t.Members
	own := blocks*(t.Member+1)/t.Members - first

	return func(yield func(int) bool) {
		for i := range blocks {
			block := first + i
			if i >= own {
				block = (first - 1 - (i - own) + blocks) % blocks
			}

			was := t.word(wordsAt + 8*block).Load()
			if was < least && t.word(wordsAt+8*block).CompareAndSwap(was, mark) && !yield(block) {
				return
			}
		}
	}
}

// Sum calls sum for the ranges of Means that no other member has taken. sum adds the squares of each member's term to
// squares, and reports whether its result is sound. All members call Sum between two barriers of their communicator.
func (t *Team) Sum(sum func(lo, hi int, squares []float64) (sound bool)) {
	t.sums++
	for block := range t.claim(claimsAt(t.Members), blocksIn(t.size.Means), t.sums, t.sums) {
		lo := block * BlockBytes
		squares := t.squaresOf(block)
		clear(squares)
		if !sum(lo, min(lo+BlockBytes, t.size.Means), squares) {
			t.word(unsoundAt).Store(t.sums)
		}
	}
}

func (t *Team) squaresOf(block int) []float64 {
	at := claimsAt(t.Members) + 8*blocksIn(t.size.Means) + 8*t.Members*block
	return unsafe.Slice((*float64)(unsafe.Pointer(&t.memory[at])), t.Members)
}

// SquaredNorm returns, after the second barrier, that of this member's term of the last Sum.
func (t *Team) SquaredNorm() (sum float64) {
	for block := range blocksIn(t.size.Means) {
		sum += t.squaresOf(block)[t.Member]
	}
	return sum
}

// Sound reports, after the second barrier, whether all ranges of the last Sum were sound.
func (t *Team) Sound() bool { return t.word(unsoundAt).Load() != t.sums }
