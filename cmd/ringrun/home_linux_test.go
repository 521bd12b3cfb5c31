package main

import (
	"flag"
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/slow"
)

// The set-up of the manual: a machine in a cloud that lets in one port, and two homes. Their routers are
// the kernel's, by nftables; of package lab they have only their lines. In the soak tier times are checked, and
// the cloud stays away for five minutes.

var away = flag.Duration("away", 5*time.Minute, "how long an outage lasts, and in the soak tier how long the cloud stays away")

// sh runs a script on a host.
func (p *place) sh(format string, args ...any) {
	p.t.Helper()
	if _, err := exec.LookPath("ip"); err != nil {
		p.t.Skip(err)
	}
	line := p.host.Command("sh", "-ec", fmt.Sprintf(format, args...))
	if out, err := exec.Command(line[0], line[1:]...).CombinedOutput(); err != nil {
		p.t.Fatalf("%s: %v: %s", line[len(line)-1], err, out)
	}
}

// admits sets the firewall of a host: from eth0 it lets in answers, and what the rule matches.
func (p *place) admits(rule string) {
	if _, err := exec.LookPath("nft"); err != nil {
		p.t.Skip(err)
	}
	p.sh(`nft 'flush ruleset; add table ip wall; add chain ip wall in { type filter hook input priority 0; };
		add rule ip wall in ct state established,related accept; add rule ip wall in %s accept; add rule ip wall in iifname eth0 drop'`, rule)
}

// server returns a public host that lets in port 7946.
func (i *internet) server() *place {
	p := i.at("public", slow.Line{RTT: 4 * time.Millisecond})
	p.admits("th dport 7946")
	return p
}

// router returns a router that lets nobody in. A symmetric one takes a new port for each destination.
func (i *internet) router(symmetric bool) *place {
	r := i.at("public", slow.Line{RTT: 38 * time.Millisecond})
	r.admits("iifname lo")
	r.sh(`echo 1 >/proc/sys/net/ipv4/ip_forward
		nft 'add chain ip wall out { type nat hook postrouting priority 100; }; add rule ip wall out oifname eth0 masquerade %s'`,
		map[bool]string{true: "fully-random"}[symmetric])
	return r
}

// forwarded returns a host behind a router that forwards port 7946 to it, as in a cloud where the public address
// is not the machine's own; and that address.
func (i *internet) forwarded() (*place, string) {
	r := i.router(false)
	r.sh(`nft 'add chain ip wall pre { type nat hook prerouting priority -100; }; add rule ip wall pre iifname eth0 meta l4proto { tcp, udp } th dport 7946 dnat to 192.168.9.2'`)
	p := i.at("public", slow.Line{})
	p.sh("ip addr flush eth0; ip link set eth0 down; ip link set eth0 name unused")
	p.plug(r, "eth0", 9)
	p.admits("th dport 7946")
	return p, r.host.Addr.String()
}

// behind returns a host in the network of a router.
func (i *internet) behind(router *place) *place {
	p := i.at("public", slow.Line{})
	p.sh("ip addr flush eth0; ip link set eth0 down")
	p.plug(router, "wlan0", 1)
	return p
}

// space returns the file of the host's network namespace.
func (p *place) space() string { return strings.TrimPrefix(p.host.Command()[1], "--net=") }

// plug connects a host to a router, in whose network 192.168.N.0/24 it has the address 2.
func (p *place) plug(router *place, device string, n int) {
	p.sh("ip link add %[1]s type veth peer name lan netns %[2]s; ip addr add 192.168.%[3]d.2/24 dev %[1]s; ip link set %[1]s up", device, router.space(), n)
	router.sh("ip addr add 192.168.%d.1/24 dev lan; ip link set lan up", n)
	p.sh("ip route add default via 192.168.%d.1", n)
}

// trains runs a program that leaves in good order, and whose workers are started again.
func (p *place) trains(args ...string) *command {
	p.t.Helper()
	silence := map[bool]string{true: "1s", false: "3s"}[ringtest.InTier(ringtest.Soak)] // the default, unless other tests run as well
	return p.ringrun(append(args, "-log", "info", "-grace", "1m", trainerProg(p.t), "-leave", "-pause", "20ms", "-silence", silence)...)
}

// after returns a function that waits for a line which the command prints from now on, and returns the time
// from now until then.
func (l *command) after(pattern string) func() time.Duration {
	text, _ := l.output()
	n, began := len(regexp.MustCompile("(?m)"+pattern).FindAllString(text, -1)), time.Now()
	return func() time.Duration {
		l.t.Helper()
		l.until(n+1, pattern)
		return time.Since(began)
	}
}

// trainsAs returns a function that waits until the command, from now on, has opened a ring of so many peers,
// and made a step after that.
func (l *command) trainsAs(peers int) func() time.Duration {
	began, view := time.Now(), l.after(fmt.Sprintf(`^ringrun: view \d+: %d peers?\b`, peers))
	return func() time.Duration {
		l.t.Helper()
		view()
		l.after(`\] step \d+$`)()
		return time.Since(began)
	}
}

// joinsAs is trainsAs for a command that has just been started.
func (l *command) joinsAs(peers int) func() time.Duration {
	began := time.Now()
	return func() time.Duration {
		l.t.Helper()
		l.until(1, fmt.Sprintf(`^ringrun: view \d+: %d peers?\b`, peers))
		l.after(`\] step \d+$`)()
		return time.Since(began)
	}
}

// lastStep returns the number of the last step that the command has printed.
func (l *command) lastStep() int {
	all := l.until(1, `\] step (\d+)$`)
	n, _ := strconv.Atoi(all[len(all)-1][1])
	return n
}

// timed checks and logs how long something has taken.
func timed(t *testing.T, most time.Duration, what string, wait func() time.Duration) {
	t.Helper()
	took := wait()
	t.Logf("%s after %.1f s", what, took.Seconds())
	within(t, took, most)
}

// powerOff ends all processes of a server, and nobody hears of it.
func (p *place) powerOff() {
	p.sh("nft 'insert rule ip wall in drop; add chain ip wall off { type filter hook output priority 0; policy drop; }'")
	p.signalAll(syscall.SIGKILL)
	p.nothingLeft()
}

func (p *place) signalAll(s syscall.Signal) {
	for pid := range p.left() {
		n, _ := strconv.Atoi(pid)
		_ = syscall.Kill(n, s) // it may have ended with its parent
	}
}

// A threesome is a run in a cloud and in homes.
type threesome struct {
	*internet
	cloud   *place
	inCloud *command
	homes   []*place
	atHome  []*command
}

var cloudArgs = []string{"-network", "eth0", "-port", "7946"}

// newThreesome starts the run, with a home behind each kind of router. If forwarded, the cloud's machine is
// behind one, too. options are the founder's.
func newThreesome(t *testing.T, forwarded bool, symmetric []bool, options ...string) *threesome {
	s := &threesome{internet: newInternet(t)}
	var at []string
	if s.cloud = s.server(); forwarded {
		at = []string{"-at", ""}
		s.cloud, at[1] = s.forwarded()
	}
	s.inCloud = s.cloud.trains(append(options, cloudArgs...)...)
	s.inCloud.until(1, `step 1$`)
	ticket := s.cloud.ticket(at...)
	for _, kind := range symmetric {
		p := s.behind(s.router(kind))
		s.homes, s.atHome = append(s.homes, p), append(s.atHome, p.trains("-join", ticket))
	}
	for _, r := range s.atHome {
		r.joinsAs(1 + len(symmetric))()
	}
	t.Cleanup(func() {
		for _, r := range append(s.atHome, s.inCloud) {
			if text, _ := r.output(); t.Failed() {
				t.Log(regexp.MustCompile(`(?m)^.*\] step \d+\n`).ReplaceAllString(text, ""))
			}
		}
	})
	return s
}

// restart starts the cloud's command again, after a while.
func (s *threesome) restart(options ...string) {
	if ringtest.InTier(ringtest.Soak) {
		time.Sleep(*away)
	}
	s.cloud.admits("th dport 7946")
	s.inCloud = s.cloud.trains(append(options, cloudArgs...)...)
}

// peersSeen returns how many peers have answered, by the output of ringrun status.
func peersSeen(status string) int {
	return len(regexp.MustCompile(`(?m)^\d .*%`).FindAllString(status, -1))
}

// seenFrom checks that ringrun status on a host sees so many peers, and returns what it says.
func (s *threesome) seenFrom(p *place, peers int) (text string) {
	s.t.Helper()
	eventually(s.t, "ringrun status to see all peers", func() bool { // on a busy machine one may answer too late
		text = p.ringrun("status").wait()
		if peersSeen(text) != peers && ringtest.InTier(ringtest.Soak) {
			s.t.Fatalf("want %d peers:\n%s", peers, text)
		}
		return peersSeen(text) == peers
	})
	return text
}

// stops ends the run from a host, and checks that all launchers end in good order. Below the soak tier a peer may be
// too slow to answer, and is ended by its launcher.
func (p *place) stops(runs ...*command) {
	p.t.Helper()
	began := time.Now()
	text := p.ringrun("stop").ends(0)
	if !ringtest.InTier(ringtest.Soak) {
		over(runs...)
		return
	}
	if strings.Count(text, "\n") > 1 {
		p.t.Errorf("ringrun stop says: %s", text)
	}
	within(p.t, time.Since(began), 5*time.Second)
	for _, r := range runs {
		r.ends(0)
	}
}
