package batches

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/zeebo/xxh3"
)

// A new process begins at the run's epoch, and so leaves out the code of the earlier ones. That code may have done something
// which lasts: it may have built a graph, created a solver, or switched to other weights. This file records the epochs in
// which that has happened. A new process replays them: Epochs yields them, but their calls of Batches yield nothing.

// An epochID names an epoch of a program. Loop counts the loops over Epochs from 1 on.
type epochID struct {
	Loop   int `json:"loop"`
	Number int `json:"number"`
}

func (e epochID) compare(other epochID) int {
	return cmp.Or(cmp.Compare(e.Loop, other.Loop), cmp.Compare(e.Number, other.Number))
}

// An epochStart is what an epoch takes over from the earlier ones, besides the kept variables.
type epochStart struct {
	// Calls counts the calls of Batches, and Random is the state of Ring.Rand.
	Calls  int    `json:"calls"`
	Random []byte `json:"random"`
}

// A loopRecord describes one loop over Epochs.
type loopRecord struct {
	// End is what the code after the loop has taken over, and Epochs counts those that it has yielded. Both are set at its end.
	End    *epochStart `json:"end,omitempty"`
	Epochs int         `json:"epochs,omitempty"`

	// Shuffles is set if a new process needs all epochs; see shuffles.go. ReplaysUpTo asks for that many of the first ones.
	Shuffles    bool `json:"shuffles,omitempty"`
	ReplaysUpTo int  `json:"replays_up_to,omitempty"`

	// Habits has each result of ringState.habit so far, and Switches the epochs around those that came after the first epoch.
	Habits   []uint64 `json:"habits,omitempty"`
	Switches []int    `json:"switches,omitempty"`
}

// maxHabits bounds the record of a program whose weights change irregularly, as the rows of embeddings may.
const maxHabits = 256

// habit returns a hash of which weights and solvers have changed in this call, or 0 if none has. Those that an epoch has created
// are left out, since that epoch is replayed anyway.
func (s *ringState) habit() (hash uint64) {
	for _, v := range s.variables.list() {
		if v.showsHabit() && v.atCall != v.sample() && !v.isDropped() {
			hash += mix(xxh3.HashString(v.Key), v.Form)
		}
	}
	for _, solver := range s.solvers.all {
		if solver.Created.Epoch.Loop != s.Epoch.Loop && solver.progress != solver.countProgress() {
			hash += xxh3.HashString(solver.id())
		}
	}
	return hash
}

func (v *variable) showsHabit() bool {
	return (v.Role == weightRole || v.Role == statisticRole) && !v.Created.InBody
}

func (v *variable) sample() uint64 { return sampleOf(memoryOf(v.value()), sampleWindows, 0) }

// beginHabit is called before the first step that this process takes in a call.
func (s *ringState) beginHabit() {
	for _, v := range s.variables.list() {
		if v.showsHabit() {
			v.atCall = v.sample()
		}
	}
	for _, solver := range s.solvers.all {
		solver.progress = solver.countProgress()
	}
}

// withHabit returns the record of the current loop, with what this call has trained so far.
func (s *ringState) withHabit() loopRecord {
	record := s.Loops[s.Epoch.Loop-1]
	habit := s.habit()
	if habit == 0 || slices.Contains(record.Habits, habit) || len(record.Habits) >= maxHabits {
		return record
	}

	// The program may have switched at the end of the last epoch, or in this one.
	if epoch := s.Epoch.Number; epoch > 0 && len(record.Habits) > 0 {
		record.Switches = append(slices.Clip(record.Switches), epoch-1, epoch)
	}
	record.Habits = append(slices.Clip(record.Habits), habit)
	return record
}

// listReplays returns the epochs that a process must replay to install a state that is being taken.
func (s *ringState) listReplays(saved *savedState) (replays []epochID) {
	if s.Epoch.Loop > 0 && s.ring.call != nil {
		saved.Loops[s.Epoch.Loop-1] = s.withHabit()
	}
	for i, record := range saved.Loops {
		for _, number := range record.Switches {
			replays = append(replays, epochID{i + 1, number})
		}
	}

	for _, v := range saved.variables {
		if v.IsNeeded {
			replays = append(replays, v.Created.Epoch, v.Promoted.Epoch)
		}
	}
	for _, at := range saved.bodyOrigins() {
		replays = append(replays, at.Epoch)
	}
	for _, solver := range saved.solvers {
		replays = append(replays, solver.Created.Epoch)
	}
	for _, k := range saved.kept {
		if !k.IsTotal {
			replays = append(replays, k.Epoch)
		}
	}

	slices.SortFunc(replays, epochID.compare)
	return slices.DeleteFunc(slices.Compact(replays), func(e epochID) bool { return e.Loop == 0 })
}

// nextReplay returns the first epoch of a loop that a new process must replay, from one epoch up to another, or false.
func (s *savedState) nextReplay(from epochID, end int) (number int, ok bool) {
	if record := s.Loops[from.Loop-1]; from.Number < record.ReplaysUpTo || (record.Shuffles && from.Number < end) {
		return from.Number, true
	}

	at, _ := slices.BinarySearchFunc(s.replays, from, epochID.compare)
	if at < len(s.replays) && s.replays[at].Loop == from.Loop && s.replays[at].Number < end {
		return s.replays[at].Number, true
	}
	return 0, false
}

// differentKept returns those of some earlier values that the variables no longer have.
func differentKept(earlier, now []savedKept) []savedKept {
	encodings := encodingsOf(now)
	return slices.DeleteFunc(slices.Clone(earlier), func(e savedKept) bool { return bytes.Equal(encodings[e.keptID], e.encoded) })
}
