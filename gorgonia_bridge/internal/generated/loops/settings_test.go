package loops

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"
)

const maxPeers = 5

// A setting is how a program runs with peers.
type setting struct {
	peers int
	// shares is the option of that name.
	shares string
	// hasHosts gives each peer a host of its own, with its own checkpoints.
	hasHosts bool
	// every is the number of steps between two checkpoints, if a fault needs them.
	every uint64
	// pace is the time in which the fastest peer prepares a batch. The slowest one needs three times as long.
	pace time.Duration
	// isReal selects real time, with sockets on the loopback interface and shared memory.
	isReal bool

	faults []fault
}

// A faultKind is what happens to a run.
type faultKind string

const (
	kill         faultKind = "kill"                 // a process vanishes
	replacement  faultKind = "kill and replacement" // and a new one starts
	cancellation faultKind = "cancellation"         // the context of a process ends
	drain        faultKind = "drain"
	newcomer     faultKind = "newcomer"
	reset        faultKind = "reset" // the connections of a process break
	cut          faultKind = "cut"   // a host is cut off for long enough to be excluded, and returns
	stop         faultKind = "stop"  // all peers drain, and the run is resumed
	powerFailure faultKind = "power failure"
)

func (k faultKind) resumes() bool { return k == stop || k == powerFailure }

// A fault begins when the first current process reaches a moment, or has passed it.
type fault struct {
	kind faultKind
	at   Moment

	// It strikes after a delay. A kill then waits until its victim has written so many more times to its connections, so that
	// some peers get their part of a sum and others do not.
	delay  time.Duration
	writes int

	// victim selects one of the running processes.
	victim int
	// resumers is the number of peers of a resumed run.
	resumers int
}

func (s setting) resumes() bool {
	return slices.ContainsFunc(s.faults, func(f fault) bool { return f.kind.resumes() })
}

func oneOf[T any](random *rand.Rand, all ...T) T { return all[random.IntN(len(all))] }

// settingOf returns the setting of a seed for some peers. moments are those of the plain program.
func settingOf(seed uint64, peers int, h Habits, moments []Moment) setting {
	random := rand.New(rand.NewPCG(seed, uint64(100+peers)))
	s := setting{
		peers:    peers,
		shares:   oneOf(random, "auto", "auto", "even", sharesOf(random, peers), sharesOf(random, peers)),
		hasHosts: random.IntN(2) == 0,
		every:    oneOf[uint64](random, 1, 1, 2, 3),
		pace:     oneOf(random, 200*time.Microsecond, 2*time.Millisecond, 2*time.Millisecond, 10*time.Millisecond, 50*time.Millisecond),
		isReal:   random.IntN(50) == 0,
	}
	if s.isReal {
		s.pace, s.hasHosts = 2*time.Millisecond, false
	}

	// Half of the later faults follow the one before at once.
	at := 0
	for i := range oneOf(random, 0, 1, 1, 1, 1, 2, 2, 2, 3, 3) {
		if i == 0 || random.IntN(2) == 0 {
			at += random.IntN(len(moments) - at)
		}
		s.faults = append(s.faults, s.drawFault(random, moments[at]))
	}

	// The test must know where a run with forgotten state resumes; see trial.mayResume.
	if h.Forgets() && s.resumes() {
		s.every, s.hasHosts, s.isReal = 1, false, false
		s.faults = slices.DeleteFunc(s.faults, func(f fault) bool { return f.kind == cut })
	}
	return s
}

// sharesOf returns unequal shares, of which some may be 0.
func sharesOf(random *rand.Rand, peers int) string {
	shares := make([]string, peers)
	for i := range shares {
		shares[i] = strconv.Itoa(random.IntN(6))
	}
	shares[random.IntN(peers)] = "3"
	return strings.Join(shares, ",")
}

func (s setting) drawFault(random *rand.Rand, at Moment) fault {
	kinds := []faultKind{newcomer, newcomer, stop, stop, powerFailure, powerFailure}
	if s.peers > 1 || len(s.faults) > 0 {
		kinds = append(kinds, cancellation, drain)
	}
	if (s.peers > 1 || len(s.faults) > 0) && !s.isReal {
		kinds = append(kinds, kill, kill, kill, kill, replacement, replacement, replacement, reset)
	}
	if s.peers > 1 && s.hasHosts && !s.isReal {
		kinds = append(kinds, cut, cut)
	}

	f := fault{kind: oneOf(random, kinds...), at: at, victim: random.IntN(60), resumers: 1 + random.IntN(maxPeers)}
	switch random.IntN(3) {
	case 0:
		f.delay = time.Duration(random.Int64N(int64(3*s.pace + 2*time.Millisecond)))
	case 1:
		f.writes = 1 + random.IntN(12)
	}
	return f
}
