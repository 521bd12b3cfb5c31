package membership

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/relay"
	"github.com/ringrun/ringrun/membership/settings"
)

// The configuration of a peer: Config, its flags and environment variables, and FromEnv, which also
// understands the variables of other launchers (torchrun, MPI, Slurm, Kubernetes).

// A Config identifies this peer and the group that it founds or joins. Zero fields mean the
// defaults given here.
type Config struct {
	// ID names this peer. It must never be reused, not even after a restart; see also Credential.ID. Default: random.
	ID string
	// Run names the run; peers with another name are refused. Default: "ringrun".
	Run string
	// Secret authenticates the peers of a run to each other: at least 16 bytes that the owner has
	// chosen, or the result of Ticket.Redeem. Required.
	Secret []byte

	// Bind is the host:port, for TCP and UDP, that this peer listens on;
	// port 0 picks a free one. Default: "127.0.0.1:0".
	Bind string
	// Advertise is the host or host:port at which the others reach this peer.
	// Default: the address bound, or a private one of this host if that is
	// unspecified.
	Advertise string

	// Found makes this peer found a group of one, unless a peer in Join is already in a group.
	// Without Found it joins through Join.
	Found bool
	// Join lists addresses of members.
	Join []string
	// JoinFile names a file with further addresses, one per line. It is read again at each
	// attempt to join, so a launcher can update it. It may be missing.
	JoinFile string

	// Expect is the number of peers, this one included, that the group starts with. Set it on
	// all of them, so that another can replace a founder that dies before the start.
	Expect int
	// ExpectTimeout is the time without a new arrival after which a founder starts with fewer
	// peers (default 30 s), provided that there are at least Least, and at least two.
	ExpectTimeout time.Duration
	Least         int
	// StartTimeout is the time without a new arrival after which Next fails on a founder that
	// has too few peers (default 10 min).
	StartTimeout time.Duration

	// Held keeps this peer out of a running group until Node.Enter, so that the others need
	// not wait while it initializes.
	Held bool

	// Party is the number of newcomers, this one included, that join together. The group waits
	// up to 10 s for all of them, and admits them with one view change.
	Party int
	// Rings promises that the caller opens a ring for each view and calls Node.Confirm when it
	// works. Until then, for 30 s at most, no newcomer is admitted, since that would interrupt it.
	Rings bool

	// Limit is the maximum number of peers in the group; the founder's value applies. 0: no limit.
	// Newcomers beyond it wait, until JoinTimeout, for one of the others to leave. Flag: -max-n.
	Limit int

	// Meta is what the others need to open links to this peer, at most 1 KiB.
	Meta []byte

	// Near maps a peer's Meta to a location, such as its host; peers with the same location get
	// adjacent ranks, and a location that returns gets its former place. It must be the same pure
	// function on all peers. Default: newcomers get the last ranks.
	Near func(meta []byte) string

	// Control serves HTTP requests from tools that know the secret but are not peers; see
	// ControlClient. On a guest's peer it also serves that guest. Default: such requests are rejected.
	// The node itself answers POST /dead.
	Control http.Handler
	Guests

	// OnPartition selects what happens when so many peers are silent, but not proven dead, that
	// the others have no quorum: "pause" (default: they wait), "stop" (they fail with
	// ErrPartitioned) or "prefer=ID" (of two halves, the one with that peer continues; the ID's
	// last dash and suffix may be omitted). The founder's preference applies to the whole group.
	// Flag: -on-partition.
	OnPartition string
	// Witness makes this peer vote and do nothing else; see [Witness].
	Witness bool

	// Unreached, if set, is called when this peer votes on the successor of a view. It returns the peers of that view to
	// which this one's links do not open, and whether this one has the group's state. The next view then lacks one end of
	// each such link: as few peers as possible, and those without the state first. Peers without it do not go on
	// alone while another is merely silent. It must not block.
	Unreached func(view uint64) (peers []string, hasState bool)

	// Notice, if set, is called with the events that lead to each view, in order, from one
	// goroutine. It must not block.
	Notice func(Notice)

	// Reach, if set, is called before anything is sent to an address; false drops the data, as
	// a cut cable would. It is for tests, and must not block.
	Reach func(addr string) bool

	// JoinTimeout bounds joining (default 30 s), not counting the time in which a member
	// acknowledges this peer's requests. If nobody answers at all, Start fails within 10 s.
	JoinTimeout time.Duration
	// JoinWait, if longer than those 10 s, is how long Start retries addresses that do not answer
	// or do not resolve: a scheduler may start the founder later. Default: 0.
	JoinWait time.Duration

	// Crowding is the number of peers that share each processor of this host, which a launcher sets.
	// From 16 on they gossip less often, so that gossip leaves the processors to training.
	Crowding int

	// Logger receives the log. Default: no logging.
	Logger *zap.Logger

	// RelayRate limits the total bytes per second of the streams that this peer relays between
	// members that cannot reach each other. Default: 2.5 MB/s (20 Mbit/s), which does not
	// apply to streams that stay within this peer's subnet. Flag: -relay-rate.
	RelayRate int

	// Sockets, if set, replaces the network of this machine. It is for tests in virtual time.
	Sockets Sockets

	search
}

// search is what FromEnv, Find and a Meeting add to a Config, for a peer that starts where another has been.
type search struct {
	peers  []string     // further addresses to join at, under another launcher
	deaths relay.Deaths // see Find

	earlier int      // the number of trainings that this process has completed
	meeting *Meeting // nil in the first training, and for a peer that was alone
}

// meets reports whether Start finds the group through a Meeting.
func (s search) meets() bool { return s.meeting != nil && !s.meeting.held.Load() }

// defaultRelayRate, in bytes per second, suits the uplink of a home.
const defaultRelayRate int = 2_500_000

// Limits of what a Config may hold.
const (
	minSecret    = 16
	maxNameBytes = 128
)

// Settings returns the table that binds fields of c to flags and environment variables.
func (c *Config) Settings() settings.Table {
	most := strconv.Itoa(MaxPeers)
	return append(settings.About("Finding the other peers", settings.Table{
		{At: &c.ID, Env: "RINGRUN_ID", Read: settings.Trim, Help: "name of this peer, new at each start (default: random)"},
		{At: &c.Run, Env: "RINGRUN_RUN", Default: "ringrun", Read: settings.Trim, Help: "name of the run; peers of other runs are refused"},
		{At: (*secret)(&c.Secret), Env: "RINGRUN_SECRET", Secret: true, Help: "the run's secret: 16 bytes or more, in hex"},
		{At: &c.Bind, Env: "RINGRUN_BIND", Default: "127.0.0.1:0", Read: settings.Trim, Help: "listen at this `HOST:PORT`, by TCP and UDP; port 0 is any"},
		{At: &c.Advertise, Env: "RINGRUN_ADVERTISE", Read: settings.Trim, Help: "other peers reach this one at this `HOST` or host:port (default: where it listens)"},
		{At: &c.Found, Env: "RINGRUN_FOUND", Help: "start a new group, unless a peer at RINGRUN_JOIN answers"},
		{At: (*addresses)(&c.Join), Env: "RINGRUN_JOIN", Help: "join the group that has peers at these `ADDRESSES`: host:port,…"},
		{At: &c.JoinFile, Env: "RINGRUN_JOIN_FILE", Path: true, Internal: true, Help: "a `FILE` with further addresses, one per line, which a launcher keeps up to date"},
		{At: &c.Guests.Ledger, Env: "RINGRUN_LEDGER", Path: true, Help: "keep used tickets and forgotten guests in this `FILE`; ringrun chooses one"},
		{At: &c.JoinWait, Env: "RINGRUN_JOIN_WAIT", Min: "0", Help: "keep trying to join for this `TIME`, if that is more than 8s"},
		{At: (*addresses)(&c.peers), Env: "RINGRUN_PEERS", Help: "`ADDRESSES` at which peers may be, for workers that another launcher restarts at their old addresses"},
		{At: &c.Expect, Env: "RINGRUN_EXPECT", Min: "1", Max: most, Help: "begin training with this many peers, or with fewer if no new peer has joined for a while"},
		{At: &c.StartTimeout, Env: "RINGRUN_START_TIMEOUT", Default: "10m", Min: "1s", Help: "the peer that started the group gives up if too few peers have joined after this `TIME`"},
		{At: &c.Crowding, Env: "RINGRUN_CROWDING", Min: "0", Internal: true, Help: "this many peers share each CPU of the host"},
		{At: &c.Party, Env: "RINGRUN_PARTY", Min: "1", Max: most, Help: "this many newcomers join together; the group waits 10s at most for them"},
	}), settings.About("Peers that come and go", settings.Table{
		{At: &c.Limit, Flag: "max-n", Env: "RINGRUN_MAX_N", Min: "0", Max: most,
			Help: "never admit more than `N` peers (default: any number)"},
		{At: &c.OnPartition, Flag: "on-partition", Env: "RINGRUN_ON_PARTITION", Default: "pause", Read: readPolicy,
			Help: "`POLICY` for peers that cannot reach a majority: pause, stop, or prefer=ID, which lets the half with peer ID continue"},
		{At: (*rate)(&c.RelayRate), Flag: "relay-rate", Env: "RINGRUN_RELAY_RATE", Default: fmt.Sprint(defaultRelayRate*8/1e6, "Mbit"),
			Help: "each peer relays at most this `RATE` for peers that cannot reach each other; the default does not apply within a subnet"},
	})...)
}

func (c Config) withDefaults() Config {
	if c.ID == "" {
		c.ID = hex.EncodeToString(randomBytes(6))
	}
	c.ID = CredentialOf(c.Secret).ID(c.ID)
	c.Settings().Defaults()
	c.ExpectTimeout = cmp.Or(c.ExpectTimeout, 30*time.Second)
	c.JoinTimeout = cmp.Or(c.JoinTimeout, 30*time.Second)
	if c.Logger == nil {
		c.Logger = zap.NewNop()
	}
	return c
}

// validate checks a Config that has its defaults.
func (c Config) validate() error {
	if err := checkName(c.ID); err != nil {
		return fmt.Errorf("membership: ID %q %w", c.ID, err)
	}
	if err := checkName(c.Run); err != nil {
		return fmt.Errorf("membership: Run %q %w", c.Run, err)
	}
	switch {
	case len(c.Secret) < minSecret:
		return fmt.Errorf("membership: Secret has %d bytes, at least %d are needed", len(c.Secret), minSecret)
	case GuestOf(c.ID) != CredentialOf(c.Secret).Guest:
		return fmt.Errorf("membership: ID %q ends in @ and 8 hex digits, a form that is reserved for guests", c.ID)
	case len(c.Meta) > consensus.MaxMeta:
		return fmt.Errorf("membership: Meta has %d bytes, at most %d are allowed", len(c.Meta), consensus.MaxMeta)
	case c.Expect < 0 || c.ExpectTimeout < 0 || c.JoinTimeout < 0 || c.JoinWait < 0:
		return fmt.Errorf("membership: negative Expect (%d), ExpectTimeout (%v), JoinTimeout (%v) or JoinWait (%v): each must be 0 or more",
			c.Expect, c.ExpectTimeout, c.JoinTimeout, c.JoinWait)
	case c.Limit > 0 && c.Limit < c.Expect:
		return fmt.Errorf("membership: the group is limited to at most %d peers, but %d are expected at the start", c.Limit, c.Expect)
	case c.Witness && c.Found:
		return errors.New("membership: a witness cannot start a group, because it has no model")
	case !c.Found && len(c.Join) == 0:
		return errors.New("membership: neither Found nor Join is set: set Found to start a group, or Join to the addresses of an existing one")
	}
	if err := checkHostPort(c.Bind); err != nil {
		return fmt.Errorf("membership: Bind %q: %w", c.Bind, err)
	}
	if c.Advertise != "" {
		host, port := splitAdvertise(c.Advertise, "1")
		if err := checkHostPort(net.JoinHostPort(host, port)); err != nil {
			return fmt.Errorf("membership: Advertise %q: %w", c.Advertise, err)
		}
	}
	for _, a := range c.Join {
		if strings.Contains(a, TicketPrefix) {
			return errors.New("membership: Join holds a ticket instead of an address: call Ticket.Redeem to get the address and the secret")
		}
		if err := checkHostPort(a); err != nil {
			return fmt.Errorf("membership: Join %q: %w", a, err)
		}
	}
	if err := c.Settings().Check(); err != nil {
		return fmt.Errorf("membership: %w", err)
	}
	return nil
}

// checkName returns an error unless s fits into messages and is safe to log.
func checkName(s string) error {
	if s == "" || len(s) > maxNameBytes {
		return fmt.Errorf("has %d bytes, expected 1 to %d", len(s), maxNameBytes)
	}
	bad := func(r rune) bool { return !unicode.IsPrint(r) }
	if !utf8.ValidString(s) || strings.ContainsFunc(s, bad) {
		return errors.New("is not printable")
	}
	return nil
}

func checkHostPort(s string) error {
	_, port, err := net.SplitHostPort(s)
	if err != nil {
		return errors.New("expected host:port")
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return fmt.Errorf("port %q, expected a number up to 65535", port)
	}
	return nil
}

// splitAdvertise splits host or host:port.
func splitAdvertise(s, defaultPort string) (host, port string) {
	if host, port, err := net.SplitHostPort(s); err == nil {
		return host, port
	}
	return strings.Trim(s, "[]"), defaultPort
}

// FromEnv returns the Config given by the environment variables of Config.Settings. If neither
// RINGRUN_FOUND nor RINGRUN_JOIN is set, it uses another launcher's RANK and WORLD_SIZE (or their
// equivalents in MPI, Slurm and Kubernetes), with MASTER_ADDR and MASTER_PORT. If that launcher
// restarts processes under their old ranks, rank 0 included, they also need RINGRUN_PEERS. With
// nothing set, the Config founds a group of one that nobody can join.
//
// FromEnv removes RINGRUN_SECRET from the environment, so that child processes do not inherit it.
// A later call still knows it, on Linux also in a program that has started itself again.
func FromEnv() (Config, error) {
	if name := strayTicket(os.Environ()); name != "" {
		return Config{}, fmt.Errorf("membership: %s holds a ticket; pass it to -join instead: ringrun -join TICKET PROG", name)
	}
	var c Config
	set, err := c.Settings().TakeEnv()
	if err != nil {
		return Config{}, fmt.Errorf("membership: %w", err)
	}
	peers := c.peers
	c.peers = nil
	if !c.Found && len(c.Join) == 0 {
		if err := c.fromLauncher(os.Getenv, peers); err != nil {
			return Config{}, err
		}
	}
	switch {
	case !set:
		c.Found, c.Secret = true, randomBytes(32)
	case c.Secret == nil:
		return Config{}, errors.New("membership: RINGRUN_SECRET is not set: set it to the same secret for all peers of the run")
	case !c.Found && len(c.Join) == 0:
		return Config{}, errors.New("membership: neither RINGRUN_FOUND=1 nor RINGRUN_JOIN is set: set the first to start a group, or the second to join one")
	}
	return c, nil
}

// strayTicket returns the name of a variable of ours that holds a ticket by mistake, or "". As an
// address, a name or a path the ticket would appear in errors and logs.
func strayTicket(env []string) string {
	for _, v := range env {
		name, value, _ := strings.Cut(v, "=")
		if strings.HasPrefix(name, "RINGRUN_") && !strings.HasSuffix(name, "_TICKET") && strings.Contains(value, TicketPrefix) {
			return name
		}
	}
	return ""
}

func readPolicy(s string) (string, error) {
	s = input.Trim(s)
	if _, err := parsePolicy(s); err != nil {
		return "", errors.New("expected pause, stop or prefer=ID, such as prefer=p0")
	}
	return s, nil
}

// A secret is a flag.Value in hexadecimal.
type secret []byte

func (s secret) String() string { return hex.EncodeToString(s) }

func (s *secret) Set(text string) error {
	b, err := hex.DecodeString(input.Trim(text))
	if err != nil {
		return errors.New("is not hexadecimal")
	}
	if len(b) < minSecret {
		return fmt.Errorf("has %d bytes, at least %d are needed", len(b), minSecret)
	}
	*s = b
	return nil
}

// A rate is a flag.Value in bytes per second, printed in Mbit.
type rate int

func (r rate) String() string {
	if r == 0 {
		return ""
	}
	return fmt.Sprintf("%gMbit", float64(r)*8/1e6)
}

func (r *rate) Set(text string) error {
	bytes, _, err := input.Rate(text)
	if err != nil {
		return err
	}
	if bytes < 1 || bytes > math.MaxInt32 {
		return errors.New("expected 8bit to 16Gbit")
	}
	*r = rate(bytes)
	return nil
}

// addresses is a flag.Value for a comma-separated list of host:port.
type addresses []string

func (a addresses) String() string { return strings.Join(a, ",") }

func (a *addresses) Set(text string) error {
	var all []string
	for _, s := range input.List(text) {
		if s == "" {
			continue
		}
		if err := checkHostPort(s); err != nil {
			return fmt.Errorf("holds %q: %w", s, err)
		}
		all = append(all, s)
	}
	*a = all
	return nil
}

// rankVars names the variables in which a launcher passes a process its rank and the world size.
type rankVars struct{ rank, size string }

// launchers lists torchrun and compatibles, Open MPI, MPICH and Intel MPI, Slurm, and indexed
// Kubernetes jobs, in order of precedence: mpirun may itself have been started by Slurm.
var launchers = []rankVars{
	{"RANK", "WORLD_SIZE"},
	{"OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE"},
	{"PMI_RANK", "PMI_SIZE"},
	{slurmRank, "SLURM_NTASKS"},
	{"JOB_COMPLETION_INDEX", "WORLD_SIZE"},
}

const slurmRank = "SLURM_PROCID"

// SlurmStep returns the ID of the Slurm step of which this process is a task, or "". An sbatch
// script and a salloc shell are not tasks, although they have a rank and a task count, and may have
// the step ID -5 or -6, signed or unsigned.
func SlurmStep(getenv func(string) string) string {
	id := getenv("SLURM_STEP_ID")
	switch id {
	case "-5", "4294967291", "-6", "4294967290":
		return ""
	}
	return id
}

// fromLauncher configures a process that another launcher has started: rank 0 founds the group at
// MASTER_ADDR:MASTER_PORT, and the others join there. All also try the addresses in peers, so that a
// restarted rank 0 rejoins its group. It does nothing unless the world size is at least 2.
func (c *Config) fromLauncher(getenv func(string) string, peers []string) error {
	d, rank, size, err := findLauncher(getenv)
	if err != nil || size < 2 {
		return err
	}
	host, port := getenv("MASTER_ADDR"), getenv("MASTER_PORT")
	master := net.JoinHostPort(host, port)
	switch p, err := strconv.ParseUint(port, 10, 16); {
	case c.Secret == nil:
		return fmt.Errorf("membership: according to %s this is one of %d processes, but RINGRUN_SECRET is not set: set it to the same secret for all of them", d.size, size)
	case host == "" || port == "":
		return fmt.Errorf("membership: according to %s this is one of %d processes: set MASTER_ADDR and MASTER_PORT so that they can find each other", d.size, size)
	case err != nil || p == 0:
		return fmt.Errorf("membership: MASTER_PORT is %q, expected a port", port)
	case getenv("TORCHELASTIC_RUN_ID") != "": // torchrun itself listens at that port
		port = strconv.FormatUint(p%65535+1, 10)
		master = net.JoinHostPort(host, port)
	}
	if c.ID == "" {
		c.ID = fmt.Sprintf("p%0*d-%x", len(strconv.Itoa(size-1)), rank, randomBytes(4))
	}
	c.Join = slices.DeleteFunc(peers, func(p string) bool { return p == master })
	if rank == 0 {
		c.Found, c.Expect = true, size
		if c.Bind == "" {
			c.Bind = master
			err = c.bindAllIfLoopback(host, port)
		}
		return err
	}
	c.Join = append([]string{master}, c.Join...)
	if c.Bind == "" {
		c.Bind, err = addressToward(master)
	}
	return err
}

// bindAllIfLoopback binds all interfaces if the master's name resolves only to loopback here, as
// /etc/hosts often makes it, since other hosts resolve it to another address.
func (c *Config) bindAllIfLoopback(host, port string) error {
	if ip := net.ParseIP(host); ip != nil || strings.EqualFold(host, "localhost") {
		return nil // as the user wants
	}
	ips, err := net.LookupIP(host)
	if err != nil {
		return fmt.Errorf("membership: MASTER_ADDR: %w", err)
	}
	if slices.ContainsFunc(ips, func(ip net.IP) bool { return !ip.IsLoopback() }) {
		return nil
	}
	c.Bind = net.JoinHostPort("0.0.0.0", port)
	if c.Advertise == "" {
		c.Advertise = hostAddr().String()
	}
	return nil
}

// findLauncher returns the first launcher whose variables are set, or size 0 if there is none.
func findLauncher(getenv func(string) string) (d rankVars, rank, size int, err error) {
	for _, d := range launchers {
		rank, size := getenv(d.rank), getenv(d.size)
		if rank == "" || size == "" || d.rank == slurmRank && SlurmStep(getenv) == "" {
			continue
		}
		r, err1 := strconv.Atoi(rank)
		n, err2 := strconv.Atoi(size)
		if err := errors.Join(err1, err2); err != nil || r < 0 || r >= n {
			return d, 0, 0, fmt.Errorf("membership: %s is %q and %s is %q, expected a rank below the size", d.rank, rank, d.size, size)
		}
		return d, r, n, nil
	}
	return rankVars{}, 0, 0, nil
}

// addressToward returns the local IP address, with port 0, that routes to other. Nothing is sent.
func addressToward(other string) (string, error) {
	c, err := net.DialTimeout("udp", other, 5*time.Second) // the timeout is for name resolution
	if err != nil {
		return "", fmt.Errorf("membership: cannot find a route to MASTER_ADDR: %w", err)
	}
	defer c.Close()
	return net.JoinHostPort(c.LocalAddr().(*net.UDPAddr).IP.String(), "0"), nil
}
