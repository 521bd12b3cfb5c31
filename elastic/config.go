package elastic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/elastic/internal/stats"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/slow"
)

// Config specifies which group to join and how its peers communicate. Most programs get it from [FromEnv]. A zero
// field takes its default. The flags named below are those of the ringrun command; docs/reference/commands.md lists the
// matching environment variables.
type Config struct {
	// Membership specifies this peer's ID and address, the secret of the run, and how to find the other peers.
	Membership membership.Config

	// Host is the name of this peer's host. Peers with the same name count as being on one host. By default the host
	// is identified through the operating system. Environment variable: RINGRUN_HOST.
	Host string

	// Size is the number of peers to wait for before the first step. The default is 1. FromEnv sets it to the number
	// of peers that the launcher starts.
	Size int

	// MinSize is the smallest number of peers with which training continues; with fewer it pauses. The default is 1.
	// In a run with named sets (see Samples.Set) it counts sets, and the default is all sets. Flag: -min-n.
	MinSize int

	// MinWait is how long training may pause for MinSize before Run fails. By default Run fails at once. Flag:
	// -elastic-timeout.
	MinWait time.Duration

	// Silence is the heartbeat timeout: the ring breaks if a neighbour sends nothing for this long. The default is one
	// second. Flag: -silence.
	Silence time.Duration

	// StepTimeout is how long the program may keep other peers waiting within one step, or between two. Then this peer
	// logs the program's stack and kills its own process, so that a launcher or scheduler replaces it. If no other peer
	// could continue the run, it does so only with Checkpoint.Dir. By default there is no limit. Flag: -step-timeout.
	StepTimeout time.Duration

	// SetWait replaces MinWait in a run with named sets. The default is MinWait if that is set, and otherwise
	// DefaultSetWait.
	SetWait time.Duration

	// Transport selects the links that carry gradients: "shm" (shared memory), "tcp" or "rtc" (WebRTC). The default,
	// "auto", takes the best one that works for each link. All peers must use the same value. Flag: -transport.
	Transport string

	// TLS selects which TCP links are encrypted: "always", "never", or the default "auto", which encrypts links
	// between hosts. All peers must use the same value. Flag: -tls.
	TLS string

	// Lanes is the number of TCP connections over which this peer sends gradients to a neighbour, at most 64. By default
	// it tries which number is fastest. The number changes no result. Flag: -lanes.
	Lanes int

	// Codec selects how gradients are compressed for sending, such as "half", "int8" or "topk:0.001"; see
	// [compress.Choices]. The default, "raw", sends their exact values. All peers must use the same value. Flag:
	// -codec.
	Codec string

	// Batch selects the meaning of Samples.Batch. With "constant", the default, it is the global batch size. With
	// "scale" it is the batch size of each peer. All peers must use the same value. Flag: -batch-policy.
	Batch string

	// Order selects the order of the peers in the ring. The default, "hosts", keeps the peers of a host together.
	// "measured" also orders the hosts by the speed of the links between them, which is measured whenever the set of
	// hosts changes. All peers must use the same value. Flag: -order.
	Order string

	// VerifyEvery is the number of steps between two comparisons of the peers' states, by their hashes. The default is
	// 64. A negative value turns off these comparisons, and the comparison of reduced gradients.
	VerifyEvery int

	// OnDivergence selects what happens when the states of the peers differ. The default, "heal", copies the state of
	// the majority to the other peers. "stop" ends the run with a DivergedError. Flag: -on-divergence.
	OnDivergence string

	// Checkpoint specifies where and how often checkpoints are written. By default none are.
	Checkpoint Checkpoint

	// Drain is an optional channel. Closing it has the effect of Group.Drain. See FromEnv and OnSignal.
	Drain <-chan struct{}

	// Grace is how long a drained peer may take to finish its step before Run fails with ErrGrace. The default is 30
	// seconds. Flag: -grace.
	Grace time.Duration

	// Patient gives a drained peer that has a Checkpoint.Dir as much time as its step needs, and Grace in addition. It is set
	// if Grace has its default.
	Patient bool

	// DrainFails makes Run return ErrDrained instead of nil when this peer was drained. It is for schedulers that do
	// not restart a process that has exited successfully. FromEnv sets it in a Slurm job without ringrun. Environment
	// variable: RINGRUN_DRAIN_FAILS.
	DrainFails bool

	// Logger receives this peer's log. By default the log is discarded. FromEnv sets a logger that writes to standard
	// error.
	Logger *zap.Logger

	// Log is the lowest level that the logger created by FromEnv writes: "debug", "info", "warn" or "error". The
	// default is "warn". Flag: -log.
	Log string

	// LogFormat is the format of the logger created by FromEnv: "console", the default, or "json". Flag: -log-format.
	LogFormat string

	// Metrics is the address, as host:port, at which Prometheus metrics are served without authentication. By default
	// there is none. Flag: -metrics.
	Metrics string

	// UI is the address, as host:port, at which the web page of the run is served. By default there is none. Flag:
	// -ui.
	UI string

	// Trace buffers the trace from the first step, for a client that connects within half a minute. The launcher sets
	// it for -trace.
	Trace bool

	// Report is for the launcher. It receives this peer's events as JSON lines. By default they are discarded.
	Report io.Writer
	// ReportSteps also writes every committed step to Report, with a hash of the state. It is slow,
	// and meant for tests.
	ReportSteps bool

	// Audit, if it is not empty, makes this peer report which samples each committed step used; see Record. Of the
	// peers with the same value one reports, and another takes over when it dies. The launcher sets it for -audit.
	Audit string

	// BlackBox is the directory in which this peer keeps a record of its last minutes, and a copy of a neighbour's
	// record; see package blackbox. By default both are kept in memory, and are lost when the process exits.
	// Environment variable: RINGRUN_BLACKBOX.
	BlackBox string

	// Budgets is the directory that records how much of its privacy budget each set has spent; see Samples.Private. It
	// must outlast the run. The default is ringrun/budgets in $XDG_STATE_HOME or ~/.local/state. Flag: -budgets.
	Budgets string

	// Dealing has the fields Shares and Local, which control how steps are divided among the peers.
	Dealing

	// Between has the fields Link, STUN, TURN, Robust, Sparse, Secure and Outer.
	Between
	hooks
}

// DefaultSetWait is how long a run waits for an absent set, which a person may have to start again.
const DefaultSetWait = 10 * time.Minute

// Between is the part of a Config that describes the network between the peers, and how far they trust each other.
type Between struct {
	// Link emulates slow network links, for experiments. An example is "rate=20mbit,rtt=80ms". By default links are
	// not slowed down. Flag: -link.
	Link string

	// STUN is a comma-separated list of STUN servers, each as host:port, for peers behind a NAT. They are used in
	// addition to the peers that act as STUN servers. By default there are none. Flag: -stun.
	STUN string

	// TURN is a comma-separated list of TURN servers, each as user:password@host:port. They relay traffic between
	// peers that cannot reach each other. By default there are none. Flag: -turn.
	TURN string

	// Robust selects what happens to a gradient that is far larger than the other peers' gradients. The default,
	// "warn", logs a warning and scales down only a guest's gradient. "bound" scales down the gradient of any peer.
	// "median" does the same, and also ends each round of local steps with the median of the sites instead of their
	// mean; see Bound.Sites. "off" does not compare gradients. All peers must use the same value. Flag: -robust.
	Robust string

	// Sparse selects when only the nonzero rows of a gradient are sent, as for embeddings: "always", "never", or the
	// default "auto", which does so when that is estimated to be faster. All peers must use the same value. Flag:
	// -sparse.
	Sparse string

	// Secure controls secure aggregation, which hides the gradients of each named set (see Samples.Set) in a masked sum. The
	// communicator that Commit passes to reduce can then only sum, and a step whose sum is interrupted is dropped with its samples.
	//
	// With the default, 0, this peer contributes only to masked sums of all sets. Where those are not possible, as with two sets,
	// Run fails. A run in which all peers hold the same set needs no masks. With 3 or more, a sum of that many sets suffices.
	// With SecureOff, the other sites may see this peer's gradients; sums are open once all peers with samples have that
	// value. Flag: -secure.
	Secure int

	// Outer selects how a round of local steps ends. "nesterov" applies the mean of the peers' updates with momentum,
	// and "average" averages their weights. The default, "auto", takes the program's option of package local, or else
	// the rule of the checkpoint; without either it averages.
	// All peers must use the same value. Flag: -outer.
	Outer string
}

// Dealing is the part of a Config that specifies how the samples of a step are divided among the peers. It must be
// the same on all peers.
type Dealing struct {
	// Shares selects each peer's part of the global batch. The default, "auto", gives faster peers more samples. The
	// other values are "even", or a weight for each rank, such as "2,2,1". With the result of DealtShares a run
	// divides its steps as an earlier run did. Flag: -shares.
	Shares string

	// Local is the number of local steps that each peer takes between two all-reduces, or AutoLocal; see
	// Samples.Local. The default, 1, means no local steps. With more, a program that does not support local steps
	// fails. Flag: -local.
	Local int
}

// hooks are the settings that only FromEnv and tests change. The comments name the defaults.
type hooks struct {
	launched     bool           // the environment describes one peer of several
	history      *history       // nil: calls of Run are independent of each other
	training     int            // 0; see training.number
	signals      *signalDrain   // nil: signals are not caught
	measureTime  time.Duration  // measureTimeout
	lockTimeout  time.Duration  // lockTimeout
	load         func() float64 // ring.Load
	processors   func() int     // ring.Processors
	uiToken      string         // "auto"; see -ui-token
	tableRules   string         // "2"; only passed on: package data reads the variable before Run
	hostModel    string         // "auto"; see -host-model
	results      string         // none; the JSON of Results
	inputFiles   string         // none; the JSON of InputFiles
	noBackup     bool           // see -no-backup
	minSets      int            // MinSize, if the user has set it
	expectsSet   bool           // see ExpectSet
	completions  int            // none; see latecomers.go
	partner      partner        // none; see ComputedBy
	stackPipes   string         // none; see stacks.OpenScript
	measured     bool           // ringbench report times this run; see work.go
	trial        string         // the directory of a run of ringrun check; see trials.go
	forceReserve bool           // put peers in reserve even where steps get no faster

	costs   *allreduce.Costs                                                                     // measured on each new set of routes
	wrap    func(self string, links ring.Transport) ring.Transport                               // none
	measure func(ctx context.Context, comm *allreduce.Comm, leaders []int) ([][]ring.Way, error) // Comm.Ways
}

// Settings is for launchers: it returns the table of the fields of c that flags or environment variables can set.
func (c *Config) Settings() settings.Table {
	return slices.Concat(c.Membership.Settings(), c.settings())
}

func (c *Config) settings() settings.Table {
	return slices.Concat(settings.About("Sending gradients", settings.Table{
		{At: &c.Transport, Flag: "transport", Env: "RINGRUN_TRANSPORT", Default: "auto", Words: Transports(),
			Help: "transport for gradients: `WORDS`; shm is shared memory, rtc is WebRTC, and auto takes the best one that works for each link"},
		{At: &c.STUN, Flag: "stun", Env: "RINGRUN_STUN", Read: readSTUN, Secret: true, // it may be mistaken for -turn
			Help: "additional STUN `SERVERS` for peers behind a NAT: host:port,…"},
		{At: &c.TURN, Flag: "turn", Env: "RINGRUN_TURN", Read: readTURN, Secret: true,
			Help: "TURN `SERVERS` for peers that cannot reach each other: user:password@host:port,…"},
		{At: &c.TLS, Flag: "tls", Env: "RINGRUN_TLS", Default: "auto", Words: []string{"auto", "always", "never"},
			Help: "which TCP links are encrypted: `WORDS`; auto encrypts links between hosts"},
		{At: &c.Lanes, Flag: "lanes", Env: "RINGRUN_LANES", Min: "1", Max: "64",
			Help: "send gradients to a neighbour over `N` TCP connections; without this option, over as many as add speed"},
		{At: &c.Codec, Flag: "codec", Env: "RINGRUN_CODEC", Default: "raw", Read: compress.Read,
			Help: "send gradients with this `CODEC`: " + strings.Join(compress.Choices(), ", ")},
		{At: &c.Sparse, Flag: "sparse", Env: "RINGRUN_SPARSE", Default: "auto", Words: []string{"auto", "always", "never"},
			Help: "send only the nonzero rows of gradients, as for embeddings: `WORDS`; auto does so when that is faster"},
		{At: &c.hostModel, Flag: "host-model", Env: "RINGRUN_HOST_MODEL", Default: "auto", Words: []string{"auto", "always", "off"},
			Help: "the peers of a host share one copy of the model: `WORDS`; auto does so unless the model is small"},
		{At: (*localSteps)(&c.Local), Flag: "local", Env: "RINGRUN_LOCAL", Default: "1",
			Help: "take `K` local steps between two all-reduces; auto chooses K from the measured compute and network times"},
		{At: &c.Outer, Flag: "outer", Env: "RINGRUN_OUTER", Default: "auto", Words: []string{"auto", "nesterov", "average"},
			Help: "`RULE` that ends a round of -local: nesterov applies the mean update with momentum, average only averages the weights, and auto is average unless the program or the checkpoint has another rule"},
		{At: &c.Shares, Flag: "shares", Env: "RINGRUN_SHARES", Default: "auto", Read: readShares,
			Help: "the peers' `SHARES` of the global batch: auto (faster peers get more), even, or one weight for each peer, such as 2,2,1"},
		{At: &c.Order, Flag: "order", Env: "RINGRUN_ORDER", Default: "hosts", Words: []string{"hosts", "measured"},
			Help: "order of the peers in the ring: `WORDS`; hosts keeps the peers of a host together, and measured also sorts hosts by the speed of their links"},
		{At: &c.Link, Flag: "link", Env: "RINGRUN_LINK", Read: readLine,
			Help: "emulate a slow network `LINK` between the peers, such as rate=20mbit,rtt=80ms"},
		{At: &c.Host, Env: "RINGRUN_HOST", Read: settings.Trim, Help: "name of this peer's host (default: from the operating system)"},
	}), settings.About("Peers that come and go", settings.Table{
		{At: &c.MinSize, Flag: "min-n", Env: "RINGRUN_MIN_N", Default: "1", Min: "1", Help: "pause, and fail after -elastic-timeout, if the whole run has fewer than `N` peers; with named data sets N counts sets, and the default is all sets"},
		{At: &c.MinWait, Flag: "elastic-timeout", Env: "RINGRUN_ELASTIC_TIMEOUT", Min: "0", Help: "wait this `TIME` for -min-n peers before failing; for a named data set without a peer the default is 10m"},
		{At: &c.SetWait, Env: "RINGRUN_SET_WAIT", Internal: true, Min: "0", Help: "wait this `TIME` for a named data set that has no peer"},
		{At: &c.Silence, Flag: "silence", Env: "RINGRUN_SILENCE", Default: "1s", Min: "10ms", Help: "heartbeat timeout: a peer that sends nothing for this `TIME` counts as lost"},
		{At: &c.StepTimeout, Flag: "step-timeout", Env: "RINGRUN_STEP_TIMEOUT", Min: "0",
			Help: "kill and replace a worker that holds up a step for this `TIME`; it must exceed the longest evaluation or save (default: no limit)"},
		{At: &c.Batch, Flag: "batch-policy", Env: "RINGRUN_BATCH_POLICY", Default: "constant", Words: []string{"constant", "scale"},
			Help: "`POLICY` when the number of peers changes: constant keeps the global batch size, scale keeps the batch size of each peer"},
		{At: &c.OnDivergence, Flag: "on-divergence", Env: "RINGRUN_ON_DIVERGENCE", Default: "heal", Words: []string{"heal", "stop"},
			Help: "`POLICY` if the peers' weights differ: heal copies the majority's weights to the other peers, stop ends the run"},
		{At: &c.Robust, Flag: "robust", Env: "RINGRUN_ROBUST", Default: "warn", Words: []string{"warn", "bound", "median", "off"},
			Help: "`POLICY` for a gradient far larger than the other peers' gradients: warn names the peer, and scales down only a guest's gradient; bound scales down any peer's; median also combines the sites' updates of -local by their median; off does not check"},
		{At: &c.Grace, Flag: "grace", Env: "RINGRUN_GRACE", Default: "30s", Min: "0",
			Help: "after a signal a peer has this `TIME` to finish its step and leave; with -checkpoint, the default begins after the step"},
		{At: &c.Patient, Env: "RINGRUN_PATIENT", Internal: true, Help: "the user has not given -grace"},
		{At: &c.DrainFails, Env: "RINGRUN_DRAIN_FAILS", Help: "a peer that leaves early on request (is drained) returns an error, for schedulers that restart only failed processes"},
		{At: &c.completions, Env: "RINGRUN_COMPLETIONS", Min: "0",
			Help: "the scheduler restarts processes until `N` have succeeded, as in a Kubernetes Job; a run then begins only with all of them, unless RINGRUN_MIN_N is set, and one peer stays after it to notify late workers that it has ended"},
	}), settings.About("Sites with data of their own", settings.Table{
		{At: (*secureOption)(&c.Secure), Flag: "secure", Env: "RINGRUN_SECURE",
			Help: "this site contributes only to masked sums of at least `N` named data sets (3 or more; default: all sets); off lets the other sites see its gradients"},
		{At: &c.Budgets, Flag: "budgets", Env: "RINGRUN_BUDGETS", Path: true,
			Help: "record in this `DIR` how much of its privacy budget each data set has spent (default: ~/.local/state/ringrun/budgets)"},
	}), c.Checkpoint.settings(), settings.About("Checkpoints", settings.Table{
		{At: &c.noBackup, Flag: "no-backup", Env: "RINGRUN_NO_BACKUP", Help: "do not copy the files that the program saves to a second host"},
		{At: &c.results, Env: "RINGRUN_RESULTS", Help: "where to look for saved files and to keep copies of them, as `JSON`; ringrun sets it"},
		{At: &c.inputFiles, Env: "RINGRUN_INPUTS", Internal: true, Help: "what the launcher knows of the program's data files, as `JSON`"},
		{At: &c.tableRules, Flag: "table-rules", Env: "RINGRUN_TABLE_RULES", Default: "2", Words: []string{"1", "2"},
			Help: "version of the rules by which package data parses tables: `WORDS`; 1 is for checkpoints and models that were made with it"},
	}), settings.About("Watching a run", settings.Table{
		{At: &c.UI, Flag: "ui", Env: "RINGRUN_UI", Read: readAddress, Help: "serve a web page that shows the run at this `ADDR` (host:port); see also ringrun ui"},
		{At: &c.uiToken, Flag: "ui-token", Env: "RINGRUN_UI_TOKEN", Default: "auto", Words: []string{"auto", "always", "never"},
			Help: "when the web page requires an access token: `WORDS`; auto requires one if other hosts or users can reach the page"},
		{At: &c.Metrics, Flag: "metrics", Env: "RINGRUN_METRICS", Read: readAddress, Help: "serve /metrics for Prometheus at this `ADDR` (host:port), without authentication"},
		{At: &c.Log, Flag: "log", Env: "RINGRUN_LOG", Default: "warn", Read: readLevel, Help: "the level of the peers' logs: `debug|info|warn|error`"},
		{At: &c.LogFormat, Flag: "log-format", Env: "RINGRUN_LOG_FORMAT", Default: "console", Words: []string{"console", "json"},
			Help: "format of the logs: `WORDS`; json writes one JSON object per line"},
		{At: &c.BlackBox, Env: "RINGRUN_BLACKBOX", Path: true, Help: "keep the black box (a record of the peer's last minutes) in this `DIR`, for ringrun autopsy"},
		{At: new(string), Env: OutputEnv, Internal: true, Help: "the output of this process is logged in this `FILE`, for -output"},
		{At: &c.Trace, Env: "RINGRUN_TRACE", Internal: true, Help: "buffer the trace from the first step, for -trace"},
		{At: &c.Audit, Env: "RINGRUN_AUDIT", Internal: true, Help: "one of the peers with the same value of this variable reports which samples each step used, for -audit"},
		{At: (*reporter)(c), Env: "RINGRUN_REPORT", Internal: true, Help: "report events to the launcher as JSON, on this file `DESCRIPTOR`"},
		{At: &c.measured, Env: "RINGRUN_MEASURED", Internal: true, Help: "report counters to the launcher and leave earlier checkpoints alone, for ringbench report"},
		{At: &c.stackPipes, Env: "RINGRUN_STACKS", Internal: true, Help: "the `PIPES` through which the peer of a script reads its stacks"},
		{At: &c.trial, Env: "RINGRUN_TRIAL", Internal: true, Help: "show the state after each step to ringrun check, through this `DIR`"},
		{At: &c.ReportSteps, Env: "RINGRUN_REPORT_STEPS", Internal: true, Help: "also report every step to the launcher, with a hash of the state"},
	}))
}

func (c Config) withDefaults() Config {
	c.minSets = c.MinSize
	c.Patient = c.Patient || c.Grace == 0
	c.SetWait = cmp.Or(c.SetWait, c.MinWait, DefaultSetWait)
	if c.Membership.Found && c.MinSize > max(c.Size, 1) { // the others come from other launchers
		c.Size = c.MinSize
		c.Membership.Expect = c.MinSize
	}

	c.settings().Defaults()
	c.Size, c.MinSize, c.VerifyEvery = max(c.Size, 1), max(c.MinSize, 1), cmp.Or(c.VerifyEvery, 64)
	c.lockTimeout = cmp.Or(c.lockTimeout, lockTimeout)
	c.measureTime = cmp.Or(c.measureTime, measureTimeout)
	c.Logger = cmp.Or(c.Logger, zap.NewNop())
	m := &c.Membership
	m.Logger, m.Expect = cmp.Or(m.Logger, c.Logger), cmp.Or(m.Expect, c.Size)
	m.Least = cmp.Or(m.Least, c.minSets, c.completions, 1) // see latecomers.go
	m.ExpectTimeout = cmp.Or(m.ExpectTimeout, quietTime(time.Since(processBegan)+c.partner.lead(), m.JoinWait))
	if m.Sockets != nil {
		c.simulateHost()
	}
	if c.load == nil {
		c.load = ring.Load
	}
	if c.processors == nil {
		c.processors = func() int { return 0 }
		if c.launched && !c.ReportSteps { // otherwise several peers may share a process, or each must report every step
			c.processors = ring.Processors
		}
	}
	if c.measure == nil {
		c.measure = func(ctx context.Context, comm *allreduce.Comm, leaders []int) ([][]ring.Way, error) {
			return comm.Ways(ctx, leaders)
		}
	}
	if c.Report == nil {
		c.Report = io.Discard
	}
	return c
}

// simulateHost keeps this machine out of a run in virtual time, where computing takes no time.
func (c *Config) simulateHost() {
	address, _, _ := net.SplitHostPort(c.Membership.Bind)
	c.Host = cmp.Or(c.Host, address)
	c.costs = wideAreaCosts()
	if c.load == nil {
		c.load = func() float64 { return 0 }
	}
}

func (c Config) validate() error {
	switch err := c.settings().Check(); {
	case err != nil:
		return fmt.Errorf("elastic: %w", err)
	case c.Membership.Witness:
		return errors.New("elastic: a witness does not train: see membership.Witness")
	}
	if err := c.CheckSecure(); err != nil {
		return fmt.Errorf("elastic: %w", err)
	}
	return c.checkMedian()
}

// Transports returns the names that Config.Transport may have.
func Transports() []string { return session.Transports() }

func (c Config) session() session.Config {
	line, _ := slow.Parse(c.Link) // validated by Run
	servers, _ := session.ParseServers(c.STUN, c.TURN)
	return session.Config{
		Membership: c.Membership, Transport: c.Transport, Codec: c.Codec, TLS: c.TLS, Lanes: c.Lanes, Order: c.Order, Host: c.Host,
		Logger: c.Logger, Servers: servers, Line: line, Wrap: c.wrap,
	}
}

// FromEnv returns the Config that a launcher has put into the environment variables of Config.Settings.
// Without a launcher it describes a group of one peer. With a launcher, or with checkpoints, FromEnv also
// installs a signal handler: once Run has started, SIGTERM and SIGINT drain this peer. A second Ctrl-C ends
// the process as usual, as does a second SIGTERM more than 3 s later. Under ringrun, a program that has its own
// handler for SIGINT is drained only after half of Grace, and any other program gets SIGTERM in place of SIGINT.
//
// FromEnv removes the secret and the servers' passwords from the environment, so that child processes do not
// inherit them. A later call still knows them, on Linux also in a program that has started itself again.
func FromEnv() (Config, error) {
	m, err := membership.FromEnv()
	if err != nil {
		return Config{}, err
	}
	c := Config{Membership: m, Size: m.Expect, hooks: hooks{launched: m.Expect > 1 || len(m.Join) > 0}}
	if _, err := c.settings().TakeEnv(); err != nil {
		return Config{}, fmt.Errorf("elastic: %w", err)
	}
	if os.Getenv("SLURM_JOB_ID") != "" && c.Report == nil && os.Getenv("RINGRUN_DRAIN_FAILS") == "" {
		c.DrainFails = true // without a launcher, only the exit status shows Slurm that the run is unfinished
	}
	if c.launched || c.Report != nil || c.Checkpoint.Dir != "" {
		c.history = &workerHistory
	}
	if c.Grace > 0 || c.Checkpoint.Dir != "" {
		c.signals = signalsFor(c)
		c.Drain = c.signals.drain
	}
	c.Logger = stats.Logger(c.Log, c.LogFormat, zapcore.Lock(os.Stderr))
	return c, c.withDefaults().validate()
}

// Environ is for launchers: it returns c as NAME=value pairs, for a process that calls FromEnv.
func (c Config) Environ() []string { return c.Settings().Environ() }

func readAddress(s string) (string, error) {
	s = input.Trim(s)
	if _, _, err := net.SplitHostPort(s); err != nil {
		return "", errors.New("expected host:port")
	}
	return s, nil
}

func readLine(s string) (string, error) {
	_, err := slow.Parse(s)
	return input.Trim(s), err
}

func readShares(s string) (string, error) {
	return strings.ToLower(input.Trim(s)), sampler.Check(s)
}

func readLevel(s string) (string, error) {
	l, err := zapcore.ParseLevel(input.Trim(s))
	if err != nil {
		return "", errors.New("expected debug, info, warn or error")
	}
	return l.String(), nil
}

// A reporter is the flag value that sets Config.Report to a file descriptor inherited from the launcher.
type reporter Config

func (r *reporter) String() string { return "" }

func (r *reporter) Set(text string) error {
	fd, err := strconv.Atoi(text)
	if err != nil || fd < 3 {
		return errors.New("expected a file descriptor of 3 or higher")
	}
	closeOnExec(syscall.CloseOnExec, fd)

	reportFiles.Lock()
	defer reportFiles.Unlock()
	if reportFiles.open[fd] == nil {
		reportFiles.open[fd] = os.NewFile(uintptr(fd), "report")
	}
	r.Report = reportFiles.open[fd]
	return nil
}

// reportFiles keeps one File for each descriptor. The garbage collector would close the descriptor along with the File
// of an earlier Config.
var reportFiles = struct {
	sync.Mutex
	open map[int]*os.File
}{open: map[int]*os.File{}}

// closeOnExec calls syscall.CloseOnExec, whose argument has another type on Windows.
func closeOnExec[T ~int | ~uintptr](call func(T), fd int) { call(T(fd)) }

func readSTUN(s string) (string, error) {
	_, err := session.ParseServers(s, "")
	return input.Trim(s), err
}

func readTURN(s string) (string, error) {
	_, err := session.ParseServers("", s)
	return input.Trim(s), err
}

// localSteps is the flag value for Config.Local: a number, or "auto".
type localSteps int

func (n *localSteps) Set(text string) error {
	if strings.EqualFold(input.Trim(text), "auto") {
		*n = AutoLocal
		return nil
	}
	steps, err := input.Int(text)
	if err != nil || steps < 1 {
		return errors.New("expected a number of steps of at least 1, or auto")
	}
	*n = localSteps(steps)
	return nil
}

func (n *localSteps) String() string {
	switch *n {
	case 0:
		return ""
	case AutoLocal:
		return "auto"
	}
	return strconv.Itoa(int(*n))
}

// rounds reports whether peers are to take local steps.
func (c Config) rounds() bool { return c.Local > 1 || c.Local == AutoLocal }
