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

	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/settings"
	"go.uber.org/zap"
)

// A Config says who this peer is and which group it belongs to. Zero fields
// mean the defaults given here.
type Config struct {
	// ID names this peer, and no other start of a process ever. Default: random.
	ID string
	// Run names the run; peers of another run are refused by name. Default:
	// "ringrun".
	Run string
	// Secret is what the peers of a run share and nobody else knows, at least
	// 16 bytes. It has no default.
	Secret []byte

	// Bind is the host:port, for TCP and UDP, that this peer listens on;
	// port 0 picks a free one. Default: "127.0.0.1:0".
	Bind string
	// Advertise is the host or host:port at which the others reach this peer.
	// Default: the address bound, or a private one of this host if that is
	// unspecified.
	Advertise string

	// Found makes this peer found a group of one, unless somebody in Join
	// answers that the group lives. Otherwise it joins through Join.
	Found bool
	// Join lists addresses of members.
	Join []string
	// JoinFile names a file with further ones, one a line, which somebody keeps up to
	// date: it is read at each attempt to join. It may be missing.
	JoinFile string

	// Expect is with how many peers, itself included, the group is to begin. All of them
	// should know it: if the founder dies before, another one takes its place.
	Expect int
	// ExpectTimeout is how long nobody new has come when a founder begins without those who
	// are missing (default 30 s), if at least so many as Least are there, and never alone.
	ExpectTimeout time.Duration
	Least         int
	// StartTimeout is how long a founder waits for that before Next fails (default 10 min).
	StartTimeout time.Duration

	// Held keeps this peer out of a group that has begun until Node.Enter: the others need
	// not wait while it gets ready.
	Held bool

	// Party is how many newcomers this peer is one of that join together: those in the
	// group wait for all of them, at most 10 s, and let them in with one view.
	Party int
	// Rings says that the layer above opens a ring for each view, and calls
	// Node.Confirm when it stands: until then, for 30 s at most, nobody is let in who
	// would only keep the others from coming together.
	Rings bool

	// Limit is the most peers that a founder's group ever lets in; 0: any number.
	// Newcomers beyond it wait, until JoinTimeout, for one of the others to leave.
	Limit int

	// Meta is what the others need to open links to this peer, at most 1 KiB.
	Meta []byte

	// Near names what a peer is near to, by its Meta: peers of one name stand next
	// to each other in rank order. It must be the same function on all peers, and
	// depend on nothing else. Default: newcomers stand behind the others.
	Near func(meta []byte) string

	// Control answers those who know the secret but are no peers, see
	// ControlClient. Default: they are turned away.
	Control http.Handler

	// OnPartition says what happens when so many peers are silent, and not proven
	// dead, that the others may not go on: "pause" (default: they wait),
	// "stop" (they end with ErrPartitioned) or "prefer=ID" (of two halves, the one
	// with that peer goes on; an ID may be given without its last dash and what
	// follows). The founder's preference is that of the group.
	OnPartition string
	// Witness makes this peer vote and do nothing else; see [Witness].
	Witness bool

	// Notice hears what leads to each view, in order, from one goroutine; it must
	// not block. Default: nobody does.
	Notice func(Notice)

	// Reach, if it is set, is asked before anything is sent to an address: false
	// loses it, as a cut cable would. It is for tests, and must not block.
	Reach func(addr string) bool

	// JoinTimeout bounds joining (default 30 s), but for the time in which a member says
	// that it has heard this peer. That nobody answers is reported within 10 s all the same.
	JoinTimeout time.Duration
	// JoinWait is how long a joiner tries again where nobody answers, and waits for
	// names that do not exist, if that is more than those 10 s: the group may be
	// founded later, by a scheduler. Default: 0.
	JoinWait time.Duration

	// Logger hears what happens. Default: silence.
	Logger *zap.Logger

	// RelayRate is how many bytes a second of streams this peer passes on at most, in all,
	// between members that cannot reach each other. Default: 2.5 MB, which are 20 Mbit.
	RelayRate int

	peers []string // further addresses to join at, under another launcher
	host  host     // nil: this machine
}

// Limits of what a Config may hold.
const (
	minSecret    = 16
	maxNameBytes = 128
)

// Settings are those fields of c that can be set from outside.
func (c *Config) Settings() settings.Table {
	most := strconv.Itoa(MaxPeers)
	return append(settings.About("Finding the others", settings.Table{
		{At: &c.ID, Env: "RINGRUN_ID", Read: settings.Trim, Help: "name of this peer, another one at each start (default: random)"},
		{At: &c.Run, Env: "RINGRUN_RUN", Default: "ringrun", Read: settings.Trim, Help: "name of the run; peers of another run are refused by it"},
		{At: (*secret)(&c.Secret), Env: "RINGRUN_SECRET", Help: "what the peers of a run share and nobody else knows: 16 bytes or more, in hex"},
		{At: &c.Bind, Env: "RINGRUN_BIND", Default: "127.0.0.1:0", Read: settings.Trim, Help: "listen at this `HOST:PORT`, by TCP and UDP; port 0 is any"},
		{At: &c.Advertise, Env: "RINGRUN_ADVERTISE", Read: settings.Trim, Help: "the others reach this peer at this `HOST` or host:port (default: where it listens)"},
		{At: &c.Found, Env: "RINGRUN_FOUND", Help: "found a group, unless a peer at RINGRUN_JOIN says that it lives"},
		{At: (*addresses)(&c.Join), Env: "RINGRUN_JOIN", Help: "join the group that has peers at these `ADDRESSES`: host:port,…"},
		{At: &c.JoinFile, Env: "RINGRUN_JOIN_FILE", Internal: true, Help: "a `FILE` with further addresses, one a line, which a launcher keeps up to date"},
		{At: &c.JoinWait, Env: "RINGRUN_JOIN_WAIT", Min: "0", Help: "knock there for this `TIME`, if that is more than 10s: the group may be founded later"},
		{At: (*addresses)(&c.peers), Env: "RINGRUN_PEERS", Help: "`ADDRESSES` at which peers may be, for processes that another launcher starts anew in their old places"},
		{At: &c.Expect, Env: "RINGRUN_EXPECT", Min: "1", Max: most, Help: "the group begins with so many peers, or without those who are missing when nobody new has come for a while"},
		{At: &c.StartTimeout, Env: "RINGRUN_START_TIMEOUT", Default: "10m", Min: "1s", Help: "a founder that too few join ends after this `TIME`"},
		{At: &c.Party, Env: "RINGRUN_PARTY", Min: "1", Max: most, Help: "so many newcomers join together: those in the group wait for all, for 10s at most, and let them in at once"},
	}), settings.About("Peers that come and go", settings.Table{
		{At: &c.Limit, Flag: "max-n", Env: "RINGRUN_MAX_N", Min: "0", Max: most,
			Help: "the run never has more than `N` peers: who else would join is turned away (default: any number)"},
		{At: &c.OnPartition, Flag: "on-partition", Env: "RINGRUN_ON_PARTITION", Default: "pause", Read: readPolicy,
			Help: "when so many peers are silent, and not proven dead, that the others are no majority: " +
				"`pause|stop|prefer=ID` (they wait; they end; of two halves, the one with that peer goes on)"},
		{At: (*rate)(&c.RelayRate), Flag: "relay-rate", Env: "RINGRUN_RELAY_RATE", Default: "20Mbit",
			Help: "each peer passes on so much at most, as a `RATE`, between peers that cannot reach each other"},
	})...)
}

func (c Config) withDefaults() Config {
	if c.ID == "" {
		c.ID = hex.EncodeToString(randomBytes(6))
	}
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
	case len(c.Meta) > consensus.MaxMeta:
		return fmt.Errorf("membership: Meta has %d bytes, at most %d are allowed", len(c.Meta), consensus.MaxMeta)
	case c.Expect < 0 || c.ExpectTimeout < 0 || c.JoinTimeout < 0 || c.JoinWait < 0:
		return fmt.Errorf("membership: negative Expect (%d), ExpectTimeout (%v), JoinTimeout (%v) or JoinWait (%v)",
			c.Expect, c.ExpectTimeout, c.JoinTimeout, c.JoinWait)
	case c.Limit > 0 && c.Limit < c.Expect:
		return fmt.Errorf("membership: at most %d peers, of which %d are expected to begin", c.Limit, c.Expect)
	case c.Witness && c.Found:
		return errors.New("membership: a witness has no model, so it can found no group")
	case !c.Found && len(c.Join) == 0:
		return errors.New("membership: neither Found nor Join is set: found a group, or join which?")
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
		if err := checkHostPort(a); err != nil {
			return fmt.Errorf("membership: Join %q: %w", a, err)
		}
	}
	if err := c.Settings().Check(); err != nil {
		return fmt.Errorf("membership: %w", err)
	}
	return nil
}

// checkName wants a name that fits into messages and does no harm in a log.
func checkName(s string) error {
	if s == "" || len(s) > maxNameBytes {
		return fmt.Errorf("has %d bytes, want 1 to %d", len(s), maxNameBytes)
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
		return errors.New("want host:port")
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return fmt.Errorf("port %q, want a number up to 65535", port)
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

// FromEnv returns the Config that the environment describes, by the variables of
// Config.Settings. If neither RINGRUN_FOUND nor RINGRUN_JOIN is set, another launcher may
// have said which process this is: RANK and WORLD_SIZE (or their equivalents in MPI, Slurm
// and Kubernetes), with MASTER_ADDR and MASTER_PORT. Processes that are started anew
// in their old places, the first among them, need RINGRUN_PEERS as well. With nothing
// set, this process is to found a group of one that nobody can join.
func FromEnv() (Config, error) {
	var c Config
	set, err := c.Settings().ReadEnv(os.Getenv)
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
		return Config{}, errors.New("membership: RINGRUN_SECRET is not set, which all peers of a run share")
	case !c.Found && len(c.Join) == 0:
		return Config{}, errors.New("membership: neither RINGRUN_FOUND=1 nor RINGRUN_JOIN is set: found a group, or join which?")
	}
	return c, nil
}

func readPolicy(s string) (string, error) {
	s = input.Trim(s)
	if _, err := parsePolicy(s); err != nil {
		return "", errors.New("want pause, stop or prefer=ID, such as prefer=p0")
	}
	return s, nil
}

// A secret is written in hexadecimal. Errors do not repeat what could not be read.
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

// A rate is in bytes a second, and written in Mbit.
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
		return errors.New("want 8bit to 16Gbit")
	}
	*r = rate(bytes)
	return nil
}

// addresses are written with commas between them.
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

// rankVars are the variables by which another launcher tells a process its place: torchrun and its
// kin, Open MPI, MPICH and Intel MPI, Slurm, an indexed job of Kubernetes.
type rankVars struct{ rank, size string }

// launchers are in the order in which they are believed: mpirun may itself have been
// started by Slurm.
var launchers = []rankVars{
	{"RANK", "WORLD_SIZE"},
	{"OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE"},
	{"PMI_RANK", "PMI_SIZE"},
	{slurmRank, "SLURM_NTASKS"},
	{"JOB_COMPLETION_INDEX", "WORLD_SIZE"},
}

const slurmRank = "SLURM_PROCID"

// SlurmStep returns the number of the Slurm step of which this process is a task, and
// "" if it is none. The script of sbatch and the shell of salloc have a rank and a
// number of tasks, too, and may have the number of a step: -5 and -6, also without the
// sign.
func SlurmStep(getenv func(string) string) string {
	id := getenv("SLURM_STEP_ID")
	switch id {
	case "-5", "4294967291", "-6", "4294967290":
		return ""
	}
	return id
}

// fromLauncher fills in the place of a process that another launcher has started:
// rank 0 founds the group at MASTER_ADDR:MASTER_PORT, and the others join there.
// If it may be started anew, it asks the peers first whether the group lives, and
// the others join there, too. It changes nothing if no other launcher has started
// more than one.
func (c *Config) fromLauncher(getenv func(string) string, peers []string) error {
	d, rank, size, err := findLauncher(getenv)
	if err != nil || size < 2 {
		return err
	}
	host, port := getenv("MASTER_ADDR"), getenv("MASTER_PORT")
	master := net.JoinHostPort(host, port)
	switch p, err := strconv.ParseUint(port, 10, 16); {
	case c.Secret == nil:
		return fmt.Errorf("membership: %s says that this is one of %d processes, but RINGRUN_SECRET is not set, which all peers of a run share", d.size, size)
	case host == "" || port == "":
		return fmt.Errorf("membership: %s says that this is one of %d processes, but not MASTER_ADDR and MASTER_PORT where they meet", d.size, size)
	case err != nil || p == 0:
		return fmt.Errorf("membership: MASTER_PORT is %q, want a port", port)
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
			err = c.beyondLoopback(host, port)
		}
		return err
	}
	c.Join = append([]string{master}, c.Join...)
	if c.Bind == "" {
		c.Bind, err = addressToward(master)
	}
	return err
}

// beyondLoopback binds all addresses of this host if its own name means loopback
// here, as /etc/hosts often says, but not to the others.
func (c *Config) beyondLoopback(host, port string) error {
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

// findLauncher returns size 0 if there is none.
func findLauncher(getenv func(string) string) (d rankVars, rank, size int, err error) {
	for _, d := range launchers {
		rank, size := getenv(d.rank), getenv(d.size)
		if rank == "" || size == "" || d.rank == slurmRank && SlurmStep(getenv) == "" {
			continue
		}
		r, err1 := strconv.Atoi(rank)
		n, err2 := strconv.Atoi(size)
		if err := errors.Join(err1, err2); err != nil || r < 0 || r >= n {
			return d, 0, 0, fmt.Errorf("membership: %s is %q and %s is %q, want a rank below the size", d.rank, rank, d.size, size)
		}
		return d, r, n, nil
	}
	return rankVars{}, 0, 0, nil
}

// addressToward returns the address, with any port, from which this host sends
// to another. Nothing is sent.
func addressToward(other string) (string, error) {
	c, err := net.DialTimeout("udp", other, 5*time.Second) // for the name's sake
	if err != nil {
		return "", fmt.Errorf("membership: no way to MASTER_ADDR: %w", err)
	}
	defer c.Close()
	return net.JoinHostPort(c.LocalAddr().(*net.UDPAddr).IP.String(), "0"), nil
}
