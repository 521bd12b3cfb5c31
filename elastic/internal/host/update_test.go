package host

import (
	"bytes"
	"iter"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
	"unicode"
	"unsafe"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

const (
	simulatedBlocks = 5
	simulatedSteps  = 3
	untouched       = 0xff // in a member's own memory: it still sees the file there
)

// A simulatedMember makes updates of which each adds 1 to every byte, and can be interrupted between any two accesses.
type simulatedMember struct {
	update
	steps   int
	resume  func() (struct{}, bool)
	asleep  int // turns
	isGone  bool
	isDead  bool
	applied int // blocks
}

func newSimulatedMember(t *testing.T, memory []byte, member, members int) *simulatedMember {
	team := newTeam(memory, member, members, Size{})
	m := &simulatedMember{update: update{team: team, wordsAt: team.RoomAt, slotsAt: team.RoomAt + pageBytes}}

	arrays := memory[m.wordsAt+8*simulatedBlocks:]
	for range simulatedBlocks {
		var b block
		for i := range maxArrays {
			b.shared[i], arrays = arrays[:2], arrays[2:]
			b.own[i] = []byte{untouched, untouched}
		}
		m.blocks = append(m.blocks, b)
	}

	resume, stop := iter.Pull(func(yield func(struct{}) bool) {
		team.pause = func() { yield(struct{}{}) }
		team.idle = func(time.Duration) {}
		for result := passed; result == passed && m.steps < simulatedSteps; m.steps++ {
			result = m.run(7, m.apply)
		}
	})
	m.resume = resume
	t.Cleanup(stop)
	return m
}

func (m *simulatedMember) apply(_, _ int, arrays Arrays) {
	m.applied++
	for _, a := range arrays {
		for i := range a {
			m.team.pause()
			a[i]++
		}
	}
}

// check compares what the member's program sees with the number of its updates.
func (m *simulatedMember) check(t *testing.T) {
	for k, b := range m.blocks {
		for i, seen := range b.own {
			if seen[0] == untouched {
				seen = b.shared[i]
			}
			if !bytes.Equal(seen, []byte{byte(m.steps), byte(m.steps)}) {
				t.Errorf("after %d updates member %d sees %v in array %d of block %d", m.steps, m.team.Member, seen, i, k)
			}
		}
	}
}

// Members die, or sleep and wake, at any access. Each of the others sees every byte updated once in each of its steps:
// when it returns, and still when the sleepers have run.
func TestSimulatedUpdates(t *testing.T) {
	seeds.Each(t, 1000, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		size := 2 + random.IntN(3)
		words := make([]uint64, Size{Room: pageBytes, RoomOfEach: slotBytes}.fileBytes(size)/8)
		memory := unsafe.Slice((*byte)(unsafe.Pointer(&words[0])), 8*len(words))

		var members []*simulatedMember
		for i := range size {
			members = append(members, newSimulatedMember(t, memory, i, size))
		}

		breaksAt := -1
		for turn := 0; slices.ContainsFunc(members, func(m *simulatedMember) bool { return !m.isGone }); turn++ {
			if turn == breaksAt {
				words[endedAt] = 1
			}

			m := members[random.IntN(size)]
			switch {
			case m.isGone:
			case m.asleep > 0:
				m.asleep--
			case random.IntN(250) == 0:
				m.asleep = random.IntN(80)
				m.isDead = random.IntN(3) == 0
				m.isGone = m.isDead
				breaksAt = turn + 1 + random.IntN(40)
			default:
				if _, runs := m.resume(); !runs {
					m.isGone = true
					m.check(t)
				}
			}
		}

		applied := 0
		for _, m := range members {
			applied += m.applied
			if !m.isDead {
				m.check(t)
			}
		}
		if breaksAt < 0 && applied != simulatedBlocks*simulatedSteps {
			t.Errorf("without a fault %d blocks were updated, want each once", applied)
		}
		words[endedAt] = 1 // the dead run to their end in Cleanup
	})
}

func FuzzOffer(f *testing.F) {
	f.Add([]byte(`{"Key":"a","Mailbox":{"Socket":"s","Token":"t"},"Objection":"\u001b[2Jno\n"}`))
	f.Add([]byte(`[`))
	f.Fuzz(func(t *testing.T, text []byte) {
		why := []rune(parseOffer(text).Objection)
		if len(why) > maxObjection || slices.ContainsFunc(why, unicode.IsControl) {
			t.Errorf("the objection %q would be printed", string(why))
		}
	})
}
