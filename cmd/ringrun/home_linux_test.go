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

	laboratory "github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/ring/slow"
)

// The set-up of the manual: a machine in a cloud that lets in one port, and two homes. Their routers are
// the kernel's, by nftables; of package lab they have only their lines. With -long times are checked, and
// the cloud stays away for five minutes.

var away = flag.Duration("away", 5*time.Minute, "with -long, how long the cloud stays away")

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

// plug connects a host to a router, in whose network 192.168.N.0/24 it has the address 2.
func (p *place) plug(router *place, device string, n int) {
	space := strings.TrimPrefix(router.host.Command()[1], "--net=")
	p.sh("ip link add %[1]s type veth peer name lan netns %[2]s; ip addr add 192.168.%[3]d.2/24 dev %[1]s; ip link set %[1]s up", device, space, n)
	router.sh("ip addr add 192.168.%d.1/24 dev lan; ip link set lan up", n)
	p.sh("ip route add default via 192.168.%d.1", n)
}

// trains runs a program that leaves in good order, and whose workers are started again.
func (p *place) trains(args ...string) *command {
	p.t.Helper()
	silence := map[bool]string{true: "1s", false: "3s"}[*long] // the default, unless other tests run as well
	return p.ringrun(append(args, "-log", "info", trainerProg(p.t), "-leave", "-pause", "20ms", "-silence", silence)...)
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
		r.until(1, fmt.Sprintf(`^ringrun: view \d+: %d peers`, 1+len(symmetric)))
		r.after(`\] step \d+$`)()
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
	if *long {
		time.Sleep(*away)
	}
	s.cloud.admits("th dport 7946")
	s.inCloud = s.cloud.trains(append(options, cloudArgs...)...)
}

// peersSeen returns how many peers have answered, by the output of ringrun status.
func peersSeen(status string) int {
	return len(regexp.MustCompile(`(?m)^\d .*%`).FindAllString(status, -1))
}

// seenFrom checks that ringrun status on a host sees so many peers.
func (s *threesome) seenFrom(p *place, peers int) {
	s.t.Helper()
	eventually(s.t, "ringrun status to see all peers", func() bool { // on a busy machine one may answer too late
		text := p.ringrun("status").wait()
		if peersSeen(text) != peers && *long {
			s.t.Fatalf("want %d peers:\n%s", peers, text)
		}
		return peersSeen(text) == peers
	})
}

// stop ends the run from a host, and checks that all have left in good order.
func (s *threesome) stop(from *place, runs ...*command) {
	began := time.Now()
	if text := from.ringrun("stop").ends(0); strings.Contains(text, "killing") {
		s.t.Errorf("ringrun stop says: %s", text)
	}
	within(s.t, time.Since(began), 5*time.Second)
	for _, r := range runs {
		r.ends(0)
	}
}

const (
	noDialable   = `^ringrun: the last peer that others could dial has gone: nobody can join`
	keepsCalling = `nobody relays for this one, and nobody can join. It keeps calling at [\d.]+:7946: .* start the same command there again`
)

// The homes have a tunnel. They go on when the cloud's worker dies, and when its machine does; and both
// come back to the same run.
func TestHomesGoOn(t *testing.T) {
	idle(t)
	t.Run("as in the manual", func(t *testing.T) { homesGoOn(t, false) })
	if *long {
		t.Run("behind a router", func(t *testing.T) { homesGoOn(t, true) })
		t.Run("rtc", func(t *testing.T) { homesGoOn(t, false, "-transport", "rtc") })
		t.Run("checkpoint", func(t *testing.T) { homesGoOn(t, false, "-checkpoint", t.TempDir(), "-checkpoint-every", "10") })
	}
}

func homesGoOn(t *testing.T, forwarded bool, options ...string) {
	s := newThreesome(t, forwarded, []bool{false, false}, options...)
	laptop, lab := s.atHome[0], s.atHome[1]
	laptop.until(1, `a tunnel is open`)

	two, three := lab.trainsAs(2), s.inCloud.trainsAs(3)
	kill(t, s.cloud.worker(), syscall.SIGKILL)
	if *long { // on a busy machine the replacement may be the first
		timed(t, 5*time.Second, "the homes train on", two)
	}
	timed(t, 15*time.Second, "the cloud's worker is back", three)

	two, said := lab.trainsAs(2), laptop.after(noDialable)
	s.cloud.powerOff()
	timed(t, 5*time.Second, "the homes say that the cloud has gone", said)
	timed(t, 5*time.Second, "the homes train on without the machine", two)
	s.seenFrom(s.homes[0], 2)

	step := lab.lastStep()
	s.restart(options...)
	timed(t, 15*time.Second, "the cloud's machine is back", s.inCloud.trainsAs(3))
	if text, _ := s.inCloud.output(); s.inCloud.lastStep() < step || strings.Contains(text, "] step 1\n") {
		t.Errorf("the homes were at step %d, and the cloud has begun anew", step)
	}

	s.seenFrom(s.homes[0], 3)

	two = lab.trainsAs(2)
	s.inCloud.signal(syscall.SIGTERM)
	s.inCloud.ends(0, `the last peer that others could dial was here.* Start the same command here again`)
	two()
	s.stop(s.homes[0], laptop, lab)
}

// With the cloud gone a home's line is dead for a while. The tunnel outlasts that.
func TestHomeOutage(t *testing.T) {
	needLong(t)
	s := newThreesome(t, false, []bool{false, false})
	s.atHome[0].until(1, `a tunnel is open`)
	two := s.atHome[0].trainsAs(2)
	s.cloud.powerOff()
	two()
	s.homes[0].sh("ip link set wlan0 down")
	time.Sleep(*away)
	two = s.atHome[0].trainsAs(2)
	s.homes[0].sh("ip link set wlan0 up; ip route add default via 192.168.1.1")
	timed(t, 5*time.Second, "both train again", two)
	s.stop(s.homes[1], s.atHome...)
}

// Each of the three machines has two workers, and the cloud still lets in only one port.
func TestHomesOfSeveralWorkers(t *testing.T) {
	needLong(t)
	s := newThreesome(t, false, nil, "-n", "2")
	for n := range 2 {
		p := s.behind(s.router(false))
		s.homes, s.atHome = append(s.homes, p), append(s.atHome, p.trains("-n", "2", "-join", s.cloud.ticket()))
		s.atHome[n].trainsAs(4 + 2*n)()
	}
	s.atHome[0].until(6, `a tunnel is open`)
	four := s.atHome[0].trainsAs(4)
	s.cloud.powerOff()
	timed(t, 5*time.Second, "the homes train on", four)
	s.restart("-n", "2")
	timed(t, 15*time.Second, "the cloud is back", s.inCloud.trainsAs(6))
	s.seenFrom(s.homes[0], 6)
	s.stop(s.homes[0], append(s.atHome, s.inCloud)...)
}

// The homes have no way to each other. They say what they wait for, and lose nothing.
func TestHomesWait(t *testing.T) {
	idle(t)
	s := newThreesome(t, false, []bool{true, true})
	said := []func() time.Duration{s.atHome[0].after(keepsCalling), s.atHome[1].after(keepsCalling)}
	s.cloud.powerOff()
	for _, wait := range said {
		timed(t, 5*time.Second, "a home says what it waits for", wait)
	}
	step := s.atHome[0].lastStep()
	s.restart()
	timed(t, 15*time.Second, "all train again", s.inCloud.trainsAs(3))
	if s.inCloud.lastStep() < step {
		t.Errorf("the homes were at step %d, and the cloud is at %d", step, s.inCloud.lastStep())
	}
	s.stop(s.cloud, append(s.atHome, s.inCloud)...)

	// That run is over: the next begins at once.
	next := s.cloud.trains(cloudArgs...)
	next.until(1, `step 1$`)
	if over(next); strings.Contains(next.wait(), "looking for it") {
		t.Errorf("a run that was stopped is looked for:\n%s", next.wait())
	}
}

// A single home is no majority, and cannot know whether the cloud has gone on without it. The cloud can.
func TestHomeAlone(t *testing.T) {
	idle(t)
	s := newThreesome(t, false, []bool{false})
	said := s.atHome[0].after(keepsCalling)
	s.cloud.powerOff()
	said()
	step, late := s.atHome[0].lastStep(), s.atHome[0].after(`the others may have gone on`)
	time.Sleep(3 * time.Second) // a proof of death counts for two seconds
	s.cloud.admits("th dport 7946")
	late()
	s.restart()
	timed(t, 15*time.Second, "both train again", s.inCloud.trainsAs(2))
	if s.inCloud.lastStep() < step {
		t.Errorf("the home was at step %d, and the cloud is at %d", step, s.inCloud.lastStep())
	}
	s.stop(s.homes[0], s.atHome[0], s.inCloud)
}

// The cloud's launcher has detached before anybody joins. Its command finds the run all the same.
func TestHomesOfDetachedCloud(t *testing.T) {
	needLong(t)
	s := &threesome{internet: newInternet(t)}
	s.cloud = s.server()
	args := append([]string{"-detach"}, cloudArgs...)
	s.cloud.trains(args...).ends(0)
	for n := range 2 {
		s.atHome = append(s.atHome, s.behind(s.router(true)).trains("-join", s.cloud.ticket()))
		s.atHome[n].trainsAs(2 + n)()
	}
	s.cloud.powerOff()
	three := s.atHome[0].trainsAs(3)
	s.restart("-detach")
	s.inCloud.ends(0, `goes on: the workers here join it`)
	three()
	s.stop(s.cloud, s.atHome...)
	if text := s.cloud.trains(args...).ends(0); strings.Contains(text, "looking for it") {
		t.Errorf("a run that was stopped is looked for:\n%s", text)
	}
	s.cloud.ringrun("stop").ends(0)
}

// A laptop is closed at home, and opened in another network; later it changes networks while it is awake.
func TestHomeLaptopTravels(t *testing.T) {
	idle(t)
	s := newThreesome(t, false, []bool{false, false})
	laptop := s.homes[0]
	two := s.inCloud.trainsAs(2)
	laptop.signalAll(syscall.SIGSTOP)
	two()
	laptop.sh("ip link del wlan0")
	laptop.plug(s.router(false), "wlan0", 43)
	three, tunnel := s.atHome[0].trainsAs(3), s.atHome[0].after(`a tunnel is open`)
	laptop.signalAll(syscall.SIGCONT)
	timed(t, 10*time.Second, "the laptop is back", three)
	tunnel()

	phone := s.router(false)
	laptop.sh("ip link del wlan0")
	began, tunnel := time.Now(), s.atHome[0].after(`a tunnel is open`)
	laptop.plug(phone, "usb0", 7)
	s.atHome[0].after(`"links"|\tlinks\t`)()
	s.atHome[0].after(`\] step \d+$`)()
	timed(t, 10*time.Second, "the laptop trains by another interface", func() time.Duration { return time.Since(began) })
	timed(t, 10*time.Second, "it has a tunnel again", tunnel)
	s.stop(laptop, append(s.atHome, s.inCloud)...)
}

// A second machine joins at a port that its router forwards. Then the first is dispensable, and finds the run there.
func TestHomesSecondServer(t *testing.T) {
	needLong(t)
	idle(t)
	s := newThreesome(t, false, []bool{true, true})
	second, outside := s.forwarded()
	second.env = append(second.env, "RINGRUN_ADVERTISE="+outside+":7946")
	ticket := s.cloud.ticket()
	there := second.trains("-join", ticket)
	there.trainsAs(4)()
	three := there.trainsAs(3)
	s.cloud.powerOff()
	timed(t, 10*time.Second, "three train on", three)
	s.restart()
	timed(t, 15*time.Second, "the first is back", s.inCloud.trainsAs(4))

	// The second comes back too, by the same command, when its ticket leads nowhere.
	s.cloud.powerOff()
	there.trainsAs(3)()
	second.powerOff()
	second.admits("th dport 7946")
	there = second.trains("-join", ticket)
	there.trainsAs(3)()
	s.restart()
	s.inCloud.trainsAs(4)()
	s.stop(second, append(s.atHome, s.inCloud, there)...)
}

// The homes are offline when the cloud starts again. Its new run is no secret to either side, and the old one
// can still be joined.
func TestHomesNoticeSecondRun(t *testing.T) {
	needLong(t)
	s := newThreesome(t, false, []bool{true, true})
	s.cloud.powerOff()
	for _, p := range s.homes {
		p.sh("ip link set wlan0 down")
	}
	s.cloud.admits("th dport 7946")
	s.inCloud = s.cloud.trains(cloudArgs...)
	s.inCloud.until(1, `no peer of run \w+ has answered within 5s, so a new run begins(.*\n)*.* step 1$`)
	for i, p := range s.homes {
		p.sh("ip link set wlan0 up; ip route add default via 192.168.1.1")
		s.atHome[i].until(1, `another run listens at [\d.]+:7946, where a peer of this run was`)
	}
	over(s.inCloud)
	s.inCloud = s.cloud.trains(cloudArgs...)
	s.inCloud.trainsAs(3)()
	s.stop(s.cloud, append(s.atHome, s.inCloud)...)
}

// Two hosts of one subnet have a firewall between them. They train through a third.
func TestHomeFirewall(t *testing.T) {
	needLong(t)
	i := newInternet(t)
	subnet := i.world.Internet.Site(laboratory.Gate{}, slow.Line{})
	third, a, b := i.at("public", slow.Line{}), i.in(subnet), i.in(subnet)
	laboratory.Cut([]*laboratory.Host{a.host}, []*laboratory.Host{b.host})
	runs := []*command{third.trains("-network", "eth0")}
	runs[0].until(1, `step 1$`)
	for n, p := range []*place{a, b} {
		runs = append(runs, p.trains("-join", third.ticket()))
		timed(t, 10*time.Second, "one more trains", runs[n+1].trainsAs(n+2))
	}
	over(runs...)
}

// A host of a local network gets another address: one that is a minority, a half, a majority, or all there is.
func TestHomeNewAddress(t *testing.T) {
	idle(t)
	for _, tt := range []struct {
		moves, stays int
		transport    string
	}{{1, 1, "auto"}, {1, 2, "auto"}, {2, 1, "auto"}, {2, 0, "auto"}, {1, 1, "tcp"}, {1, 1, "rtc"}} {
		if !*long && (tt.moves != tt.stays || tt.transport != "auto") {
			continue
		}
		t.Run(fmt.Sprint(tt.moves, " of ", tt.moves+tt.stays, " by ", tt.transport), func(t *testing.T) {
			i := newInternet(t)
			a := i.at("public", slow.Line{})
			b := i.behind(a)
			all := tt.moves + tt.stays
			runs := []*command{b.trains("-network", "wlan0", "-transport", tt.transport, "-n", strconv.Itoa(tt.moves))}
			runs[0].until(1, `step 1$`)
			if tt.stays > 0 {
				runs = append(runs, a.trains("-n", strconv.Itoa(tt.stays), "-join", b.ticket()))
				runs[1].trainsAs(all)()
			}
			began := time.Now()
			b.sh("ip addr del 192.168.1.2/24 dev wlan0; ip addr add 192.168.1.22/24 dev wlan0")
			runs[0].until(tt.moves, `joining again`)
			eventually(t, "a view without the old address", func() bool {
				text := b.ringrun("status").wait()
				return !strings.Contains(text, "192.168.1.2:") && peersSeen(text) == all
			})
			runs[0].after(`\] step \d+$`)()
			timed(t, 10*time.Second, "all train at their new addresses", func() time.Duration { return time.Since(began) })

			again := runs[0].trainsAs(all)
			kill(t, b.worker(), syscall.SIGKILL)
			runs[0].until(1, `starts again in`)
			again()
			b.ringrun("stop").ends(0)
			for _, r := range runs {
				r.ends(0)
			}
		})
	}
}
