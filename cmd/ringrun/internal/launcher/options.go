package launcher

import (
	"os"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership"
)

// options is all that a job runs with. Its parts differ in where they come from, and so in who may change them.
type options struct {
	request
	placement
	findings
}

// A request is what the user has asked for. Once the command line or the charter has been read, only confine changes it.
type request struct {
	prog      string
	args      []string
	inFile    bool     // they are those of -config
	misplaced string   // one of args that may be meant for ringrun
	env       []string // extra environment variables of workers

	perNode    perNode
	port       int // of the first worker of each host; 0: any
	network    paths.Filter
	cache      string // folder for copies on other hosts
	secretFile string
	ticket     *membership.Ticket // given for -join; nil: none
	typed      []string           // options that all peers share and that the user has given
	hasMinSize bool               // the user has given -min-n

	startWait  time.Duration // for a worker to call elastic.Run; 0: no limit
	restart    int           // how many recent failures of a slot are answered by a restart
	lease      time.Duration // 0: workers outlive a silent launcher
	giveUp     time.Duration
	hasGiveUp  bool // the user has given -give-up
	pauseLimit time.Duration
	detach     bool

	output  string
	audit   string // the file of -audit
	replay  string // the audit file of an earlier run
	trace   runs.TraceOptions
	results datafiles.Patterns // of -result-files
	ownData datafiles.Patterns // of -own-files
	frameworkOptions

	driver Driver     // nil: none
	sizes  <-chan int // see Drive
}

// A placement says which workers start where, and whom they join. It begins as the command line has it. The script of
// -hosts-from, a rendezvous, and a run that is joined or found again all revise it.
type placement struct {
	worker    elastic.Config // the settings passed to all workers
	n         int
	hosts     []hosts.Host // where workers run; each has at least one
	place     []int        // for each initial worker, the index of its host
	hostsFrom string       // a script that prints the hosts; "": they do not change
	join      []string
	own       ownAddress // of workers on this host
	torchrunOptions
}

// findings are what the launcher has found out or set up since. The user gives none of them.
type findings struct {
	script   *remote.Script  // nil unless the program is Python's
	recorded recording       // what the file of -replay holds
	step     *runs.SlurmStep // the Slurm step of which this launcher is one task; nil: none
	totals   *os.File        // see measured.go; nil in an ordinary run
	logins   *remote.Logins  // shared by all jobs of the command; nil with a driver

	// These are of the job's first launcher, if that is another; see workingDir and resultPlaces.
	dir    string
	places []string

	found      []hosts.Host  // the first list of -hosts-from, including hosts without workers
	there      []string      // names of the peers of the run that is joined
	addrsThere []string      // of those that can be dialed
	roster     *roster       // nil unless this launcher chooses the hosts of each round; see range.go
	recalls    <-chan string // delivers a reason to end the round

	attempt
}
