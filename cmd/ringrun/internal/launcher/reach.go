package launcher

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/paths"
	"golang.org/x/sync/errgroup"
)

// A dialer brings the program to hosts and starts an agent on each. All of them are
// reached before the first worker starts.
type dialer struct {
	opts      *options
	out       *console.Printer
	installer *remote.Installer
	conns     []*agent.Conn // by host, as they were at the start
}

// connect builds the program and starts an agent on every host. It tries the
// hosts first, so that one out of reach is named at once.
func (x *dialer) connect(ctx context.Context) error {
	remotes, err := x.reachAll(ctx)
	if err != nil {
		return err
	}
	progs := make([]string, len(x.opts.hosts))
	for i, r := range remotes {
		paths, err := x.installer.Build(ctx, r)
		if err != nil {
			return err
		}
		progs[i] = paths[1]
	}
	dialing, dctx := errgroup.WithContext(ctx)
	conns := make([]*agent.Conn, len(x.opts.hosts))
	for i, r := range remotes {
		dialing.Go(func() (err error) {
			conns[i], err = agent.Dial(dctx, x.installer, r, x.opts.lease)
			return err
		})
	}
	err = dialing.Wait()
	x.conns = conns
	if err == nil {
		err = x.fits()
	}
	if err == nil {
		x.hintEnv(progs)
		err = x.findPaths(ctx)
	}
	for _, c := range conns {
		if c != nil && err != nil {
			c.Close()
		}
	}
	return err
}

// reachAll tries all hosts at once.
func (x *dialer) reachAll(ctx context.Context) ([]*remote.Remote, error) {
	remotes := make([]*remote.Remote, len(x.opts.hosts))
	reaching, rctx := errgroup.WithContext(ctx)
	for i, h := range x.opts.hosts {
		reaching.Go(func() (err error) {
			remotes[i], err = x.installer.Reach(rctx, h)
			return err
		})
	}
	return remotes, reaching.Wait()
}

// lateHost starts an agent on a host while the job runs.
func (x *dialer) lateHost(ctx context.Context, h hosts.Host) (*agent.Conn, error) {
	r, err := x.installer.Reach(ctx, h)
	if err != nil {
		return nil, err
	}
	c, err := agent.Dial(ctx, x.installer, r, x.opts.lease)
	if err != nil {
		return nil, err
	}
	if err := x.settle(ctx, c); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// fits returns an error if a host has no room for its workers: that is known before any
// is started. It says, once, if they will be many for their processors.
func (x *dialer) fits() error {
	peers := x.opts.n
	if x.opts.step != nil {
		peers = x.opts.step.Size
	}
	var full []string
	for i, c := range x.conns {
		workers := 0
		for _, at := range x.opts.place {
			if at == i {
				workers++
			}
		}
		if why := c.Capacity.Lacks(workers, peers); why != "" {
			return fmt.Errorf("%s on host %s: %s", console.Count(workers, "worker"), c.Host.Name, why)
		}
		if n := c.Capacity.Processors; n > 0 && workers > crowded*n {
			full = append(full, fmt.Sprintf("%s share %s of host %s", console.Count(workers, "worker"), console.Count(n, "processor"), c.Host.Name))
		}
	}
	if len(full) > 0 {
		x.out.Note("%s: they take turns, so they start slowly and train no faster than a few", strings.Join(full, "; "))
	}
	return nil
}

// hintEnv says which variables workers on other hosts may miss.
func (x *dialer) hintEnv(progs []string) {
	var names, hosts []string
	for i, c := range x.conns {
		if c.Host.Local {
			continue
		}
		missing := missingEnv(os.Environ(), x.opts.env, c.Env, progs[i])
		if len(missing) > 0 {
			hosts = append(hosts, c.Host.Name)
		}
		names = append(names, missing...)
	}
	if len(names) == 0 {
		return
	}
	slices.Sort(names)
	names = slices.Compact(names)
	are, them := console.Either(len(names), "is", "are"), console.Either(len(names), "it", "them")
	x.out.Note("%s %s set here and not on host %s, and %s seems to read %s: -env %s takes %s along",
		strings.Join(names, ", "), are, strings.Join(hosts, ", "), filepath.Base(x.opts.prog), them, strings.Join(names, ","), them)
}

// missingEnv returns the variables that are set here, that a program mentions and that a
// host does not have: names are those it has.
func missingEnv(own []string, given, names []string, prog string) (missing []string) {
	var text []byte
	for _, v := range own {
		name, value, _ := strings.Cut(v, "=")
		if value == "" || !proc.Variable.MatchString(name) || ofSession.MatchString(name) || slices.Contains(names, name) ||
			slices.ContainsFunc(given, func(g string) bool { return strings.HasPrefix(g, name+"=") }) {
			continue
		}
		if text == nil {
			var err error
			if text, err = os.ReadFile(prog); err != nil {
				return nil
			}
		}
		if mentions(text, name) {
			missing = append(missing, name)
		}
	}
	return missing
}

// mentions looks for a whole word in a script. In an executable strings stand next to
// each other, and short ones are found by chance.
func mentions(text []byte, name string) bool {
	if !bytes.HasPrefix(text, []byte("#!")) {
		return len(name) > 3 && bytes.Contains(text, []byte(name))
	}
	found, _ := regexp.Match(`\b`+name+`\b`, text) // of letters, digits and _: a pattern always
	return found
}

// ofSession matches variables that belong to a machine, a login or a tool, and not to
// what is trained, though a program may have their names in it.
var ofSession = regexp.MustCompile(`^(_|HOME|PWD|OLDPWD|SHLVL|SHELL|USER|LOGNAME|HOSTNAME|HOSTTYPE|OSTYPE|MACHTYPE|PATH|MANPATH|INFOPATH|LANG|LANGUAGE|LC_.*|` +
	`TZ|TERM|TERM_.*|COLORTERM|NO_COLOR|COLUMNS|LINES|MAIL|TMPDIR|TEMP|TMP|DISPLAY|WAYLAND_DISPLAY|EDITOR|VISUAL|PAGER|LESS.*|LS_.*|HIST.*|PS[0-9]|` +
	`SSH_.*|XDG_.*|DBUS_.*|SUDO_.*|GPG_.*|SYSTEMD_.*|INVOCATION_ID|JOURNAL_STREAM|WINDOWID|TMUX.*|STY|DEBUG|VERSION|GITHUB_.*|` +
	`GOPATH|GOROOT|GOBIN|GOENV|GOFLAGS|GOCACHE.*|GOMODCACHE|GOMOD|GOTMPDIR|GOPROXY|GONOPROXY|GOSUMDB|GONOSUMDB|GOPRIVATE|GOINSECURE|GOVCS|GOWORK|` +
	`GOTOOL.*|GOOS|GOARCH|GOAMD64|GOARM.*|GOEXPERIMENT|GOROOT_FINAL|GOTELEMETRY.*|CGO_.*|CC|CXX|AR|SSL_CERT_.*|(?i:.*_PROXY)|RINGRUN_.*)$`)

// crowded is from how many workers a processor on whoever starts them is told what to
// expect.
const crowded = 8

// findPaths chooses for each host the address by which the others reach it. Hosts
// that have nobody to be reached by need none, unless the user chose a network.
func (x *dialer) findPaths(ctx context.Context) error {
	if len(x.conns) < 2 && x.opts.network.Empty() {
		return nil
	}
	var token paths.Token
	rand.Read(token[:]) // never fails: see its documentation
	hosts, targets, err := x.openDoors(ctx, token)
	if err == nil && len(hosts) > 1 {
		err = x.tryDoors(ctx, token, hosts, targets)
	}
	for _, c := range x.conns {
		c.Send(agent.Request{Paths: &paths.Request{Close: true}})
	}
	if err != nil {
		return err
	}
	for i, at := range paths.Choose(hosts) {
		if at < 0 {
			return fmt.Errorf("no other host reaches host %s: %s; does a firewall let TCP through between the hosts?", x.conns[i].Host.Name, outcome(hosts[i]))
		}
		x.conns[i].At = hosts[i].Addresses[at]
		x.conns[i].Own = ownIP(hosts[i].Addresses)
		if missing := x.unreached(i, at, hosts[i]); missing != "" {
			x.out.Note("host %s is not reached by %s; ringrun doctor tells more", x.conns[i].Host.Name, missing)
		}
	}
	x.tellPaths()
	return nil
}

// settle chooses an address for a host that comes later: in the network that the
// user wants; without such a wish it is the one that routes to the others.
func (x *dialer) settle(ctx context.Context, c *agent.Conn) error {
	if x.opts.network.Empty() {
		return nil
	}
	var token paths.Token // which nobody gets
	rand.Read(token[:])
	reply, err := c.Ask(ctx, paths.Request{Listen: &paths.Listen{Token: token}})
	c.Send(agent.Request{Paths: &paths.Request{Close: true}})
	if err != nil {
		return err
	}
	good, err := x.usable(c, nil, reply.Addresses)
	if err != nil {
		return err
	}
	c.At, c.Own = good[0], ownIP(good)
	return nil
}

// openDoors lets each host listen, and asks for its addresses.
func (x *dialer) openDoors(ctx context.Context, token paths.Token) ([]paths.Host, []paths.Target, error) {
	hosts, targets := make([]paths.Host, len(x.conns)), make([]paths.Target, len(x.conns))
	asking, actx := errgroup.WithContext(ctx)
	for i, c := range x.conns {
		asking.Go(func() error {
			t := &targets[i]
			rand.Read(t.Name[:])
			reply, err := c.Ask(actx, paths.Request{Listen: &paths.Listen{Token: token, Name: t.Name}})
			if err != nil {
				return err
			}
			t.Port = reply.Port
			hosts[i].Addresses, err = x.usable(c, x.conns, reply.Addresses)
			for _, a := range hosts[i].Addresses {
				t.Addresses = append(t.Addresses, a.IP)
			}
			return err
		})
	}
	return hosts, targets, asking.Wait()
}

// usable are the addresses of a host that the user lets us use; among them those
// that only a router in front of it has.
func (x *dialer) usable(c *agent.Conn, all []*agent.Conn, own []paths.Address) ([]paths.Address, error) {
	known := slices.Clone(own)
	for _, s := range c.Reached(all) {
		ip, err := netip.ParseAddr(s)
		if err != nil || !ip.IsGlobalUnicast() {
			continue
		}
		ip = ip.Unmap()
		if i := slices.IndexFunc(known, func(a paths.Address) bool { return a.IP == ip }); i >= 0 {
			known[i].SSH = true
		} else if !c.Host.Local {
			known = append(known, paths.Address{IP: ip, SSH: true})
		}
	}
	if h, err := netip.ParseAddr(c.Host.Address()); err == nil && h.IsGlobalUnicast() &&
		!slices.ContainsFunc(known, func(a paths.Address) bool { return a.IP == h }) {
		known = append(known, paths.Address{IP: h, SSH: true})
	}
	var good []paths.Address
	for _, a := range known {
		if x.opts.network.Lets(a) {
			good = append(good, a)
		}
	}
	if len(good) == 0 {
		return nil, fmt.Errorf("host %s has no address in the -network wanted; it has %s", c.Host.Name, list(known))
	}
	return good, nil
}

// tryDoors lets each host try the doors of all others.
func (x *dialer) tryDoors(ctx context.Context, token paths.Token, hosts []paths.Host, targets []paths.Target) error {
	trying, tctx := errgroup.WithContext(ctx)
	results := make([][][]paths.Result, len(hosts))
	for i, c := range x.conns {
		trying.Go(func() error {
			others := slices.Delete(slices.Clone(targets), i, i+1)
			reply, err := c.Ask(tctx, paths.Request{Try: &paths.Tries{Token: token, Targets: others}})
			if err == nil && len(reply.Results) != len(others) {
				err = fmt.Errorf("host %s: its agent has tried %d of %d hosts", c.Host.Name, len(reply.Results), len(others))
			}
			results[i] = reply.Results
			return err
		})
	}
	if err := trying.Wait(); err != nil {
		return err
	}
	for i := range hosts {
		hosts[i].Tries = make([][]paths.Result, len(hosts))
		for who := range hosts {
			switch { // its own door it has not tried
			case who < i:
				hosts[i].Tries[who] = results[who][i-1]
			case who > i:
				hosts[i].Tries[who] = results[who][i]
			}
		}
	}
	return nil
}

// unreached names those who do not reach the address of a host.
func (x *dialer) unreached(host, at int, h paths.Host) string {
	var names []string
	for who, results := range h.Tries {
		if who != host && (at >= len(results) || !results[at].Reached) {
			names = append(names, x.conns[who].Host.Name)
		}
	}
	return strings.Join(names, ", ")
}

// outcome tells what became of the tries to reach a host.
func outcome(h paths.Host) string {
	var parts []string
	for i, a := range h.Addresses {
		why := map[string]bool{}
		for _, results := range h.Tries {
			if i < len(results) && results[i].Why != "" && !why[results[i].Why] {
				why[results[i].Why] = true
				parts = append(parts, fmt.Sprintf("%s: %s", a, results[i].Why))
			}
		}
	}
	return strings.Join(parts, ", ")
}

// tellPaths says which addresses are used, by the first worker of each host.
func (x *dialer) tellPaths() {
	first := map[*agent.Conn]int{}
	for w := len(x.opts.place) - 1; w >= 0; w-- {
		first[x.conns[x.opts.place[w]]] = w
	}
	var parts []string
	for i, c := range x.conns {
		switch who := first[x.conns[(i+1)%len(x.conns)]]; {
		case len(x.conns) == 1:
			parts = append(parts, fmt.Sprintf("the workers are reached by %s", c.At))
		case len(x.conns) == 2:
			parts = append(parts, fmt.Sprintf("p%d reaches p%d by %s", who, first[c], c.At))
		case i == 0:
			parts = append(parts, fmt.Sprintf("p%d is reached by %s", first[c], c.At))
		case i < agent.MaxTold:
			parts = append(parts, fmt.Sprintf("p%d by %s", first[c], c.At))
		case i == agent.MaxTold:
			parts = append(parts, fmt.Sprintf("and so on for %d more hosts", len(x.conns)-i))
		}
	}
	x.out.Note("%s", strings.Join(parts, ", "))
}

func list(all []paths.Address) string {
	var parts []string
	for _, a := range all {
		parts = append(parts, a.String())
	}
	return strings.Join(parts, ", ")
}

// ownIP is an address that the host has itself.
func ownIP(all []paths.Address) string {
	for _, a := range all {
		if a.Iface != "" {
			return a.IP.String()
		}
	}
	return "0.0.0.0"
}
