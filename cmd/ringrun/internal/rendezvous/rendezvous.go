// Package rendezvous lets the launchers of -nnodes MIN:MAX, one on each host, agree on which of them start their ranks
// together. Each such start is a round.
//
// The launchers form a group of package membership, which is separate from that of their workers and outlives it. That
// package decides who is in the group, so only one side of a partition can go on. The first launcher of each view, the
// leader, begins and ends the rounds.
//
//	machine.go  the rules, without clock or network
//	session.go  one membership of a launcher in the group, which drives a machine
//	join.go     founding the group, and finding it again
package rendezvous

import (
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/ranks"
)

// Rules are the options that decide when a round begins and ends.
type Rules struct {
	// Least and Most bound the number of hosts in a round.
	Least, Most int
	// MostRestarts is how many rounds may follow a failure. A round that follows the arrival of a host does not count.
	MostRestarts int
	// LastCall is how long enough hosts, but fewer than Most, wait for further ones.
	LastCall time.Duration
	// JoinTimeout is how long a launcher waits for enough hosts, or for room among them.
	JoinTimeout time.Duration
	// Silence is the time without a message after which a host counts as lost.
	Silence time.Duration
}

// A Config describes one launcher.
type Config struct {
	Rules

	// RunID is the value of -rdzv-id. Launchers with another one, or with another range of hosts, are refused.
	RunID  string
	Secret []byte

	// Endpoint is the host:port at which the launchers first meet. IsEndpoint is set for the launcher that listens there.
	Endpoint   string
	IsEndpoint bool

	// Bind, Advertise and OnPartition are as in membership.Config.
	Bind, Advertise, OnPartition string

	// Host names this launcher in messages, and Workers is the number of its ranks.
	Host    string
	Workers int
	// FounderPort is where rank 0 listens if it is on this host. With 0, each round has another port.
	FounderPort int

	// Train starts this host's ranks, and returns when all have exited. It must end them when stop delivers a reason,
	// and when the context of Run ends. After an error this launcher leaves, and the others go on without it.
	Train func(round Round, stop <-chan string) (Result, error)
	// Note prints a message for the user.
	Note func(format string, args ...any)
}

// A Round is one launcher's part in one start of all ranks.
type Round struct {
	Number   int // counts from 1
	Restarts int // the number of earlier rounds that have failed
	Seat     ranks.Seat
	Master   Master
}

// A Master is where the ranks of a round find rank 0.
type Master struct {
	Host        string
	FounderPort int // of its peer
	StorePort   int // MASTER_PORT, which is left to the script
}

// A Result is how the ranks of one host have ended.
type Result struct {
	Outcome Outcome
	Cause   string // for the user; "" after Finished
}

// An Outcome is the kind of a Result. It is zero for ranks that have not ended, or have never started.
type Outcome int

const (
	Finished Outcome = iota + 1 // all have exited with status 0
	Failed                      // a restart may help
	Aborted                     // no restart must follow, as after ringrun stop
)
