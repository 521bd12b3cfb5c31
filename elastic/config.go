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

// Config says which group to join, and how its peers talk. Where a field is zero it has
// the default of Settings, which docs/reference.md lists, or that which is named here.
type Config struct {
	Membership membership.Config
	Host       string        // the host that this peer is on
	Size       int           // peers to wait for before the first step; default 1
	MinSize    int           // with fewer peers than this training stops
	MinWait    time.Duration // and when that has lasted so long, Run ends
	Silence    time.Duration // a neighbour that is silent so long is lost

	// These are the same on all peers.
	Transport string // by what gradients travel
	TLS       string // which TCP links are encrypted
	Codec     string // how gradients are written
	Batch     string // whether Samples.Batch is that of all peers together, or of each
	// Order is that of the peers in the ring: "hosts", those of a host together, or
	// "measured": the hosts, too, by what the links between them carry, which is
	// measured when a generation begins with hosts that it was not measured for.
	Order string

	VerifyEvery  int    // steps from one comparison of the peers' states to the next; default 64, less than 0: compare nothing
	OnDivergence string // what happens to a peer whose state differs from that of most others

	Checkpoint Checkpoint // default: none

	Drain <-chan struct{} // when it is closed, this peer leaves as by Group.Drain; default: never
	Grace time.Duration   // how long that may take
	// DrainFails makes Run return ErrDrained when this peer was drained, for schedulers
	// to which a process that ends well has done its part, and is not started again.
	DrainFails bool

	Logger    *zap.Logger // default: none
	Log       string      // the lowest level that the Logger of FromEnv writes
	LogFormat string      // and in which form
	Metrics   string      // address at which Prometheus may ask, without a secret; default: none
	UI        string      // address at which browsers see the run, see package web; default: none
	Trace     bool        // keep what is traced from the first step on, for a client that asks within half a minute
	Report    io.Writer   // one JSON object a line on every change, for a launcher; default: none
	// ReportSteps writes every committed step to Report as well, with a hash of
	// the state: it is for tests of what a run does, and costs time.
	ReportSteps bool

	// Audit lets this peer report what each committed step consumed, see Record.
	// Of the peers with the same name here one does, and the others when it dies.
	// Default: none.
	Audit string

	// BlackBox is the folder in which this peer keeps a record of its last minutes,
	// and a copy of that of a neighbour, see package blackbox. Default: both are in
	// memory, and end with the process.
	BlackBox string

	Dealing
	Between
	hooks
}

// Between is what lies between the peers.
type Between struct {
	Link string // how slow links are made, "rate=20mbit,rtt=80ms": to see how a run would go there; default: not at all
	STUN string // servers that tell peers behind a NAT how others see them, beside the peers that do: host:port,…
	TURN string // servers that carry what such peers cannot send to each other: user:password@host:port,…
}

// Dealing says how the samples of a step are divided. It is the same on all peers.
type Dealing struct {
	// Shares is auto: faster peers get more; even; or a number for each rank, "2,2,1". With the result of
	// DealtShares a run divides its steps as another one did.
	Shares string
	// Local is how many steps each peer takes in one of the group, see Samples.Local; a
	// program that takes none fails.
	Local int
}

// hooks are the settings that only FromEnv and tests change. The comments name the defaults.
type hooks struct {
	launched     bool           // the environment describes one peer of several
	signals      *signalDrain   // nil: signals are not caught
	linger       time.Duration  // lingerTime
	lockTimeout  time.Duration  // lockTimeout
	load         func() float64 // ring.Load
	processors   func() int     // ring.Processors
	forceReserve bool           // put peers in reserve even where steps get no faster

	wrap    func(self string, links ring.Transport) ring.Transport                               // none
	measure func(ctx context.Context, comm *allreduce.Comm, leaders []int) ([][]ring.Way, error) // Comm.Ways
}

// Settings are those fields of c that can be set from outside, by flags of ringrun and
// other programs, or by the environment.
func (c *Config) Settings() settings.Table {
	return slices.Concat(c.Membership.Settings(), c.settings())
}

func (c *Config) settings() settings.Table {
	return slices.Concat(settings.About("How gradients travel", settings.Table{
		{At: &c.Transport, Flag: "transport", Env: "RINGRUN_TRANSPORT", Default: "auto", Words: Transports(),
			Help: "links between peers are `WORDS` (auto: for each link the best that works: shared memory, TCP, WebRTC, or through another peer; rtc: WebRTC data channels)"},
		{At: &c.STUN, Flag: "stun", Env: "RINGRUN_STUN", Read: readSTUN,
			Help: "`SERVERS` that tell peers behind a NAT how others see them, beside the peers that do: host:port,…"},
		{At: &c.TURN, Flag: "turn", Env: "RINGRUN_TURN", Read: readTURN,
			Help: "`SERVERS` that carry links between peers that cannot reach each other: user:password@host:port,…"},
		{At: &c.TLS, Flag: "tls", Env: "RINGRUN_TLS", Default: "auto", Words: []string{"auto", "always", "never"},
			Help: "which TCP links are encrypted: `WORDS` (auto: those between hosts)"},
		{At: &c.Codec, Flag: "codec", Env: "RINGRUN_CODEC", Default: "raw", Read: compress.Read,
			Help: "gradients are written `" + strings.Join(compress.Choices(), "|") + "` (as they are, 16-bit floats, compressed, 8 bits, the upper half of float32, 4 bits, powers of two, signs, 4 bits rounded by chance, the greatest elements, few dimensions, whichever is the fastest here)"},
		{At: (*localSteps)(&c.Local), Flag: "local", Env: "RINGRUN_LOCAL", Default: "1",
			Help: "peers take `K` steps of their own, and then tell each other what they have learned; auto: as many as these links need; for programs that can"},
		{At: &c.Shares, Flag: "shares", Env: "RINGRUN_SHARES", Default: "auto", Read: readShares,
			Help: "how the samples of a step are divided: `SHARES` are auto (faster peers get more), even, or a number for each peer, such as 2,2,1"},
		{At: &c.Order, Flag: "order", Env: "RINGRUN_ORDER", Default: "hosts", Words: []string{"hosts", "measured"},
			Help: "the order of peers in the ring: `WORDS` (those of a host together; the hosts, too, by what their links carry)"},
		{At: &c.Link, Flag: "link", Env: "RINGRUN_LINK", Read: readLine,
			Help: "make links as slow as a `LINE`, such as rate=20mbit,rtt=80ms, to see how a run would go between homes or sites"},
		{At: &c.Host, Env: "RINGRUN_HOST", Read: settings.Trim, Help: "name of the host that this peer is on (default: what the kernel says)"},
	}), settings.About("Peers that come and go", settings.Table{
		{At: &c.MinSize, Flag: "min-n", Env: "RINGRUN_MIN_N", Default: "1", Min: "1", Help: "with fewer than `N` peers the run waits, and then fails"},
		{At: &c.MinWait, Flag: "elastic-timeout", Env: "RINGRUN_ELASTIC_TIMEOUT", Min: "0", Help: "it waits this `TIME` for as many as -min-n"},
		{At: &c.Silence, Flag: "silence", Env: "RINGRUN_SILENCE", Default: "1s", Min: "10ms", Help: "a neighbour that is silent for this `TIME` is lost"},
		{At: &c.Batch, Flag: "batch-policy", Env: "RINGRUN_BATCH_POLICY", Default: "constant", Words: []string{"constant", "scale"},
			Help: "when peers come and go: `WORDS` (the batch of all of them stays, or of each)"},
		{At: &c.OnDivergence, Flag: "on-divergence", Env: "RINGRUN_ON_DIVERGENCE", Default: "heal", Words: []string{"heal", "stop"},
			Help: "if peers hold different bits: `WORDS` (the few get the state of the many, or the run ends)"},
		{At: &c.Grace, Flag: "grace", Env: "RINGRUN_GRACE", Default: "30s", Min: "0",
			Help: "a peer that is to end, by a signal, may take this `TIME`: to finish a step, and leave"},
		{At: &c.DrainFails, Env: "RINGRUN_DRAIN_FAILS", Help: "a drained peer returns an error, for schedulers that start anew only what fails"},
	}), c.Checkpoint.settings(), settings.About("Watching a run", settings.Table{
		{At: &c.UI, Flag: "ui", Env: "RINGRUN_UI", Read: readAddress, Help: "a page shows the run at this `ADDR` (host:port); see also ringrun ui"},
		{At: &c.Metrics, Flag: "metrics", Env: "RINGRUN_METRICS", Read: readAddress, Help: "serve /metrics for Prometheus at this `ADDR` (host:port), without a secret"},
		{At: &c.Log, Flag: "log", Env: "RINGRUN_LOG", Default: "warn", Read: readLevel, Help: "what peers log of their group: `debug|info|warn|error`"},
		{At: &c.LogFormat, Flag: "log-format", Env: "RINGRUN_LOG_FORMAT", Default: "console", Words: []string{"console", "json"},
			Help: "how they write that: `WORDS`; json makes every line an object"},
		{At: &c.BlackBox, Env: "RINGRUN_BLACKBOX", Help: "this `DIR` keeps the last minutes of each peer, for ringrun autopsy"},
		{At: new(string), Env: OutputEnv, Internal: true, Help: "what this process writes is kept in this `FILE`, for -output"},
		{At: &c.Trace, Env: "RINGRUN_TRACE", Internal: true, Help: "keep what is traced from the first step on, for -trace"},
		{At: &c.Audit, Env: "RINGRUN_AUDIT", Internal: true, Help: "one of the peers with the same name here reports what each step consumed, for -audit"},
		{At: (*reporter)(c), Env: "RINGRUN_REPORT", Internal: true, Help: "tell the launcher of every change, in JSON, by this `DESCRIPTOR`"},
		{At: &c.ReportSteps, Env: "RINGRUN_REPORT_STEPS", Internal: true, Help: "also of every step, with a hash of the state"},
	}))
}

func (c Config) withDefaults() Config {
	c.settings().Defaults()
	c.Size, c.MinSize, c.VerifyEvery = max(c.Size, 1), max(c.MinSize, 1), cmp.Or(c.VerifyEvery, 64)
	c.linger, c.lockTimeout = cmp.Or(c.linger, lingerTime), cmp.Or(c.lockTimeout, lockTimeout)
	c.Logger = cmp.Or(c.Logger, zap.NewNop())
	m := &c.Membership
	m.Logger, m.Expect = cmp.Or(m.Logger, c.Logger), cmp.Or(m.Expect, c.Size)
	m.Least = cmp.Or(m.Least, c.MinSize)
	m.ExpectTimeout = cmp.Or(m.ExpectTimeout, quietTime(time.Since(processBegan), m.JoinWait))
	if c.load == nil {
		c.load = ring.Load
	}
	if c.processors == nil {
		c.processors = func() int { return 0 }
		if c.launched && !c.ReportSteps { // else several peers may be one process, or each tells of each step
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
	case c.Membership.Found && c.MinSize > c.Size:
		return fmt.Errorf("elastic: at least %d peers wanted, but only %d to start with", c.MinSize, c.Size)
	case c.Membership.Witness:
		return errors.New("elastic: a witness does not train: see membership.Witness")
	}
	return nil
}

// Transports returns the names that Config.Transport may have.
func Transports() []string { return session.Transports() }

func (c Config) session() session.Config {
	line, _ := slow.Parse(c.Link) // checked before
	servers, _ := session.ParseServers(c.STUN, c.TURN)
	return session.Config{
		Membership: c.Membership, Transport: c.Transport, Codec: c.Codec, TLS: c.TLS, Order: c.Order, Host: c.Host,
		Logger: c.Logger, Servers: servers, Line: line, Wrap: c.wrap,
	}
}

// FromEnv returns the Config that the launcher describes in the environment, by the
// variables of Config.Settings. Without a launcher it is that of a group of one. With one,
// or with checkpoints, SIGTERM and SIGINT drain this peer from now on, as soon as it runs; another
// Ctrl-C ends it as ever, as does a SIGTERM more than 3 s later.
func FromEnv() (Config, error) {
	m, err := membership.FromEnv()
	if err != nil {
		return Config{}, err
	}
	c := Config{Membership: m, Size: m.Expect, hooks: hooks{launched: m.Expect > 1 || len(m.Join) > 0}}
	if _, err := c.settings().ReadEnv(os.Getenv); err != nil {
		return Config{}, fmt.Errorf("elastic: %w", err)
	}
	if c.Grace > 0 || c.Checkpoint.Dir != "" {
		c.signals = drainOnSignal(echoTime)
		c.Drain = c.signals.drain
	}
	c.Logger = stats.Logger(c.Log, c.LogFormat, zapcore.Lock(os.Stderr))
	return c, c.withDefaults().validate()
}

// Environ describes c to a process that calls FromEnv, as NAME=value.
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

// A reporter sets Config.Report to a file that the launcher has opened for us.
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

// localSteps is Config.Local as users write it.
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
