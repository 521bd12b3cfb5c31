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
	"syscall"
	"time"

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
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// Config specifies which group to join and how its peers communicate. A zero field takes the default named
// here, or else that of Config.Settings, which docs/reference.md lists.
type Config struct {
	Membership membership.Config
	Host       string        // name of this peer's host
	Size       int           // peers to wait for before the first step; default 1
	MinSize    int           // training pauses while there are fewer peers, or fewer named sets; default: 1 peer, or all sets
	MinWait    time.Duration // Run fails when that pause has lasted this long
	Silence    time.Duration // a neighbour that is silent this long breaks the ring

	// SetWait is MinWait for a run with named sets. Default: MinWait if that is set, and otherwise DefaultSetWait.
	SetWait time.Duration

	// These must be the same on all peers.
	Transport string // the transport for gradients; see Transports
	TLS       string // which TCP links are encrypted
	Codec     string // how gradients are encoded
	Batch     string // whether Samples.Batch is for all peers together ("constant") or for each ("scale")
	// Order is the order of the peers in the ring. "hosts" keeps the peers of a host together. "measured"
	// also orders the hosts by the speed of the links between them, which is measured when a generation
	// begins with a new set of hosts.
	Order string

	VerifyEvery  int    // steps between two comparisons of the peers' states; default 64; negative: compare nothing
	OnDivergence string // "heal" or "stop", when a peer's state differs from that of the majority

	Checkpoint Checkpoint // default: none

	Drain <-chan struct{} // closing it has the effect of Group.Drain; default: none
	Grace time.Duration   // time limit for draining
	// DrainFails makes Run return ErrDrained when this peer was drained. It is for schedulers that
	// do not restart a process that has exited successfully. FromEnv sets it in a Slurm job without ringrun.
	DrainFails bool

	Logger    *zap.Logger // default: none
	Log       string      // the lowest level that the Logger of FromEnv writes
	LogFormat string      // and its format
	Metrics   string      // address that serves Prometheus metrics, without authentication; default: none
	UI        string      // address that serves the web page of the run, see package web; default: none
	Trace     bool        // buffer the trace from the first step on, for a client that connects within half a minute
	Report    io.Writer   // receives events as JSON lines, for a launcher; default: none
	// ReportSteps also writes every committed step to Report, with a hash of the state. It is slow,
	// and meant for tests.
	ReportSteps bool

	// Audit makes this peer report which samples each committed step used; see Record. Of the peers with
	// the same value one reports, and another takes over when it dies. Default: none.
	Audit string

	// BlackBox is the folder in which this peer keeps a record of its last minutes,
	// and a copy of that of a neighbour, see package blackbox. Default: both are in
	// memory, and end with the process.
	BlackBox string

	// Budgets is the folder that records how much privacy each set has spent; see Samples.Private. It must outlast the
	// run. Default: ringrun/budgets in $XDG_STATE_HOME or ~/.local/state.
	Budgets string

	Dealing
	Between
	hooks
}

// DefaultSetWait is how long a run waits for an absent set, which a person may have to start again.
const DefaultSetWait = 10 * time.Minute

// Between describes the network between the peers, and how far they trust each other.
type Between struct {
	Link string // emulates slow links, such as "rate=20mbit,rtt=80ms"; default: none
	STUN string // STUN servers for peers behind a NAT, besides the peers that act as such: host:port,…
	TURN string // TURN servers, which relay between such peers: user:password@host:port,…

	// Robust says what happens to a contribution that is far larger than the others, and must be the same on all
	// peers. "warn", the default, logs a warning and scales down only a guest's contribution. "bound" scales down that
	// of any peer. "median" does the same, and also ends each round of local steps with the median of the sites in
	// place of their mean. "off" does not compare contributions.
	Robust string

	// Sparse says when gradients travel as those of their rows that are not zero, and must be the same on all peers:
	// "auto" if that is faster, "always", or "never". See package sparse.
	Sparse string

	// Secure makes this peer contribute only to masked sums of at least so many named sets, from 3 on; see Samples.Set.
	// Every peer must set it, and none takes it from the run. The communicator that Commit passes to reduce then only
	// sums, and a step whose sum is interrupted is dropped with its samples. Default: gradients are not masked.
	Secure int
}

// Dealing specifies how the samples of a step are divided among the peers. It must be the same on all peers.
type Dealing struct {
	// Shares is "auto" (faster peers get more samples), "even", or a weight for each rank, such as "2,2,1".
	// With the result of DealtShares a run divides its steps as an earlier run did.
	Shares string
	// Local is the number of local steps that each peer takes in one step of the group; see Samples.Local.
	// If it is set, a program that does not support local steps fails.
	Local int
}

// hooks are the settings that only FromEnv and tests change. The comments name the defaults.
type hooks struct {
	launched     bool           // the environment describes one peer of several
	signals      *signalDrain   // nil: signals are not caught
	linger       time.Duration  // lingerTime
	lockTimeout  time.Duration  // lockTimeout
	askTimeout   time.Duration  // commonTimeout
	load         func() float64 // ring.Load
	processors   func() int     // ring.Processors
	uiToken      string         // "auto"; see -ui-token
	tableRules   string         // "auto"; only passed on: package data reads the variable before Run
	hostModel    string         // "auto"; see -host-model
	minSets      int            // MinSize, if the user has set it
	completions  int            // none; see latecomers.go
	partner      partner        // none; see ComputedBy
	forceReserve bool           // put peers in reserve even where steps get no faster

	wrap    func(self string, links ring.Transport) ring.Transport                               // none
	measure func(ctx context.Context, comm *allreduce.Comm, leaders []int) ([][]ring.Way, error) // Comm.Ways
}

// Settings returns the table of the fields of c that can be set by flags or environment variables.
func (c *Config) Settings() settings.Table {
	return slices.Concat(c.Membership.Settings(), c.settings())
}

func (c *Config) settings() settings.Table {
	return slices.Concat(settings.About("How gradients travel", settings.Table{
		{At: &c.Transport, Flag: "transport", Env: "RINGRUN_TRANSPORT", Default: "auto", Words: Transports(),
			Help: "the kind of links: `WORDS`; rtc is WebRTC, and auto takes the best that works for each link"},
		{At: &c.STUN, Flag: "stun", Env: "RINGRUN_STUN", Read: readSTUN, Secret: true, // it may be mistaken for -turn
			Help: "further STUN `SERVERS`: host:port,…"},
		{At: &c.TURN, Flag: "turn", Env: "RINGRUN_TURN", Read: readTURN, Secret: true,
			Help: "TURN `SERVERS` for peers that cannot reach each other: user:password@host:port,…"},
		{At: &c.TLS, Flag: "tls", Env: "RINGRUN_TLS", Default: "auto", Words: []string{"auto", "always", "never"},
			Help: "which TCP links are encrypted: `WORDS`; auto means those between hosts"},
		{At: &c.Codec, Flag: "codec", Env: "RINGRUN_CODEC", Default: "raw", Read: compress.Read,
			Help: "send gradients with this `CODEC`: " + strings.Join(compress.Choices(), ", ")},
		{At: &c.Sparse, Flag: "sparse", Env: "RINGRUN_SPARSE", Default: "auto", Words: []string{"auto", "always", "never"},
			Help: "send only the touched rows of gradients: `WORDS`; auto: if faster"},
		{At: &c.hostModel, Flag: "host-model", Env: "RINGRUN_HOST_MODEL", Default: "auto", Words: []string{"auto", "always", "off"},
			Help: "the peers of a host keep one model, and update it together: `WORDS`; auto: unless it is small"},
		{At: (*localSteps)(&c.Local), Flag: "local", Env: "RINGRUN_LOCAL", Default: "1",
			Help: "take `K` local steps between two all-reduces; auto: as many as the links need"},
		{At: &c.Shares, Flag: "shares", Env: "RINGRUN_SHARES", Default: "auto", Read: readShares,
			Help: "`SHARES` of the batch: auto gives faster peers more; even; or one number a peer, such as 2,2,1"},
		{At: &c.Order, Flag: "order", Env: "RINGRUN_ORDER", Default: "hosts", Words: []string{"hosts", "measured"},
			Help: "the order of the ring: `WORDS`; the second also sorts hosts by the speed of their links"},
		{At: &c.Link, Flag: "link", Env: "RINGRUN_LINK", Read: readLine,
			Help: "make links as slow as this `LINE`, such as rate=20mbit,rtt=80ms"},
		{At: &c.Host, Env: "RINGRUN_HOST", Read: settings.Trim, Help: "name of this peer's host (default: what the kernel says)"},
	}), settings.About("Peers that come and go", settings.Table{
		{At: &c.MinSize, Flag: "min-n", Env: "RINGRUN_MIN_N", Default: "1", Min: "1", Help: "with fewer than `N` peers, of any launcher, the run waits, and then fails; with named sets it counts those, and the default is all"},
		{At: &c.MinWait, Flag: "elastic-timeout", Env: "RINGRUN_ELASTIC_TIMEOUT", Min: "0", Help: "wait this `TIME` for -min-n peers; for an absent set the default is 10m"},
		{At: &c.SetWait, Env: "RINGRUN_SET_WAIT", Internal: true, Min: "0", Help: "wait this `TIME` for an absent set"},
		{At: &c.Silence, Flag: "silence", Env: "RINGRUN_SILENCE", Default: "1s", Min: "10ms", Help: "a neighbour that is silent for this `TIME` is lost"},
		{At: &c.Batch, Flag: "batch-policy", Env: "RINGRUN_BATCH_POLICY", Default: "constant", Words: []string{"constant", "scale"},
			Help: "`POLICY` when peers come and go: constant keeps the total batch, scale keeps each peer's"},
		{At: &c.OnDivergence, Flag: "on-divergence", Env: "RINGRUN_ON_DIVERGENCE", Default: "heal", Words: []string{"heal", "stop"},
			Help: "`POLICY` if the peers' weights differ: heal gives the minority the majority's, stop ends the run"},
		{At: &c.Robust, Flag: "robust", Env: "RINGRUN_ROBUST", Default: "warn", Words: []string{"warn", "bound", "median", "off"},
			Help: "`POLICY` for gradients far larger than the others': warn names the peer, and scales down only guests; bound scales down any peer; median also takes the sites' median in rounds of -local; off"},
		{At: &c.Grace, Flag: "grace", Env: "RINGRUN_GRACE", Default: "30s", Min: "0",
			Help: "after a signal a peer has this `TIME` to finish its step and leave"},
		{At: &c.DrainFails, Env: "RINGRUN_DRAIN_FAILS", Help: "a drained peer returns an error, for schedulers that restart only failed processes"},
		{At: &c.completions, Env: "RINGRUN_COMPLETIONS", Min: "0",
			Help: "the scheduler restarts processes until `N` have ended well, so one peer stays after the run to report its end to the missing ones"},
	}), settings.About("Sites with data of their own", settings.Table{
		{At: &c.Secure, Flag: "secure", Env: "RINGRUN_SECURE", Min: "0",
			Help: "this site contributes only to masked sums of at least `N` named sets, 3 or more; every site must give it"},
		{At: &c.Budgets, Flag: "budgets", Env: "RINGRUN_BUDGETS", Path: true,
			Help: "record in this `DIR` how much privacy each set has spent (default: ~/.local/state/ringrun/budgets)"},
	}), c.Checkpoint.settings(), settings.About("Checkpoints", settings.Table{
		{At: &c.tableRules, Flag: "table-rules", Env: "RINGRUN_TABLE_RULES", Default: "auto", Words: []string{"auto", "1", "2"},
			Help: "the rules by which package data reads tables: `WORDS`; auto takes 2, unless the checkpoint or the model was made with 1"},
	}), settings.About("Watching a run", settings.Table{
		{At: &c.UI, Flag: "ui", Env: "RINGRUN_UI", Read: readAddress, Help: "a page shows the run at this `ADDR` (host:port); see also ringrun ui"},
		{At: &c.uiToken, Flag: "ui-token", Env: "RINGRUN_UI_TOKEN", Default: "auto", Words: []string{"auto", "always", "never"},
			Help: "when the page asks for a token: `WORDS`; auto does if other hosts or users can reach it"},
		{At: &c.Metrics, Flag: "metrics", Env: "RINGRUN_METRICS", Read: readAddress, Help: "serve /metrics for Prometheus at this `ADDR` (host:port), without a secret"},
		{At: &c.Log, Flag: "log", Env: "RINGRUN_LOG", Default: "warn", Read: readLevel, Help: "the level of the peers' logs: `debug|info|warn|error`"},
		{At: &c.LogFormat, Flag: "log-format", Env: "RINGRUN_LOG_FORMAT", Default: "console", Words: []string{"console", "json"},
			Help: "format of the logs: `WORDS`; json makes every line an object"},
		{At: &c.BlackBox, Env: "RINGRUN_BLACKBOX", Path: true, Help: "keep the black box in this `DIR`, for ringrun autopsy"},
		{At: new(string), Env: OutputEnv, Internal: true, Help: "what this process writes is kept in this `FILE`, for -output"},
		{At: &c.Trace, Env: "RINGRUN_TRACE", Internal: true, Help: "keep what is traced from the first step on, for -trace"},
		{At: &c.Audit, Env: "RINGRUN_AUDIT", Internal: true, Help: "one of the peers with the same name here reports what each step consumed, for -audit"},
		{At: (*reporter)(c), Env: "RINGRUN_REPORT", Internal: true, Help: "tell the launcher of every change, in JSON, by this `DESCRIPTOR`"},
		{At: &c.ReportSteps, Env: "RINGRUN_REPORT_STEPS", Internal: true, Help: "also tell the launcher of every step, with a hash of the state"},
	}))
}

func (c Config) withDefaults() Config {
	c.minSets = c.MinSize
	c.SetWait = cmp.Or(c.SetWait, c.MinWait, DefaultSetWait)
	if c.Membership.Found && c.MinSize > max(c.Size, 1) { // the others come from other launchers
		c.Size = c.MinSize
		c.Membership.Expect = c.MinSize
	}

	c.settings().Defaults()
	if c.Secure > 0 {
		c.closeSideChannels()
	}
	c.Size, c.MinSize, c.VerifyEvery = max(c.Size, 1), max(c.MinSize, 1), cmp.Or(c.VerifyEvery, 64)
	c.linger, c.lockTimeout = cmp.Or(c.linger, lingerTime), cmp.Or(c.lockTimeout, lockTimeout)
	c.askTimeout = cmp.Or(c.askTimeout, commonTimeout)
	c.Logger = cmp.Or(c.Logger, zap.NewNop())
	m := &c.Membership
	m.Logger, m.Expect = cmp.Or(m.Logger, c.Logger), cmp.Or(m.Expect, c.Size)
	m.Least = cmp.Or(m.Least, c.MinSize)
	m.ExpectTimeout = cmp.Or(m.ExpectTimeout, quietTime(time.Since(processBegan)+c.partner.lead(), m.JoinWait))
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
		Membership: c.Membership, Transport: c.Transport, Codec: c.Codec, TLS: c.TLS, Order: c.Order, Host: c.Host,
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
	if c.Grace > 0 || c.Checkpoint.Dir != "" {
		c.signals = drainOnSignal(duplicateTime, c.Grace/2)
		c.Drain = c.signals.drain
	}
	c.Logger = stats.Logger(c.Log, c.LogFormat, zapcore.Lock(os.Stderr))
	return c, c.withDefaults().validate()
}

// Environ returns c as NAME=value pairs, for a process that calls FromEnv.
func (c Config) Environ() []string { return c.Settings().Environ() }

func readAddress(s string) (string, error) {
	s = input.Trim(s)
	if _, _, err := net.SplitHostPort(s); err != nil {
		return "", errors.New("want host:port")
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
		return "", errors.New("want debug, info, warn or error")
	}
	return l.String(), nil
}

// A reporter is the flag value that sets Config.Report to a file descriptor inherited from the launcher.
type reporter Config

func (r *reporter) String() string { return "" }

func (r *reporter) Set(text string) error {
	fd, err := strconv.Atoi(text)
	if err != nil || fd < 3 {
		return errors.New("want a file descriptor from 3 on")
	}
	closeOnExec(syscall.CloseOnExec, fd)
	r.Report = os.NewFile(uintptr(fd), "report")
	return nil
}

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
		return errors.New("want a number of steps from 1 on, or auto")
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
