package main

import (
	"fmt"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	laboratory "github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/slow"
)

// Stories of the set-up in home_linux_test.go: the cloud goes and comes back, and addresses change.

const (
	noDialable   = `^ringrun: the last peer that accepted incoming connections has gone: no new peer can join`
	keepsCalling = `this peer has no relay, and no new peer can join. This peer keeps trying to connect to [\d.]+:7946: .* start the same command there again`
)

// The homes have a tunnel. They go on when the cloud's worker dies, and when its machine does; and both
// come back to the same run.
func TestHomesGoOn(t *testing.T) {
	idle(t)
	t.Run("as in the manual", func(t *testing.T) { homesGoOn(t, false) })
	if ringtest.InTier(ringtest.Full) {
		t.Run("behind a router", func(t *testing.T) { homesGoOn(t, true) })
		t.Run("rtc", func(t *testing.T) { homesGoOn(t, false, "-transport", "rtc") })
		t.Run("checkpoint", func(t *testing.T) { homesGoOn(t, false, "-checkpoint", t.TempDir(), "-checkpoint-every", "10") })
	}
}

func homesGoOn(t *testing.T, forwarded bool, options ...string) {
	s := newThreesome(t, forwarded, []bool{false, false}, options...)
	laptop, lab := s.atHome[0], s.atHome[1]
	laptop.until(1, `a tunnel is open`)

	two, three := lab.trainsAs(2), s.inCloud.after(`^\[1\] step \d+$`)
	kill(t, s.cloud.worker(), syscall.SIGKILL)
	if ringtest.InTier(ringtest.Soak) { // on a busy machine the replacement may be the first
		timed(t, 5*time.Second, "the homes train on", two)
	}
	timed(t, 15*time.Second, "the cloud's worker is back", three)

	two, said := lab.trainsAs(2), laptop.after(noDialable)
	s.cloud.powerOff()
	timed(t, 5*time.Second, "the homes say that the cloud has gone", said)
	timed(t, 5*time.Second, "the homes train on without the machine", two)
	if text := s.seenFrom(s.homes[0], 2); !strings.Contains(text, "no peer accepts incoming connections") {
		t.Errorf("ringrun status does not say that nobody can join:\n%s", text)
	}

	step := lab.lastStep()
	s.restart(options...)
	timed(t, 15*time.Second, "the cloud's machine is back", s.inCloud.joinsAs(3))
	if text, _ := s.inCloud.output(); s.inCloud.lastStep() < step || strings.Contains(text, "] step 1\n") {
		t.Errorf("the homes were at step %d, and the cloud has begun anew", step)
	}

	s.seenFrom(s.homes[0], 3)

	two = lab.trainsAs(2)
	s.inCloud.signal(syscall.SIGTERM)
	s.inCloud.ends(0, `the last peer that accepted incoming connections belonged to this launcher.* Start the same command here again`)
	two()
	over(laptop, lab)
}

// With the cloud gone a home's line is dead for a while. The tunnel outlasts that.
func TestHomeOutage(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	idle(t)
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
	over(s.atHome...)
}

// Each of the three machines has two workers, and the cloud still lets in only one port.
func TestHomesOfSeveralWorkers(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	s := newThreesome(t, false, nil, "-n", "2")
	for n := range 2 {
		p := s.behind(s.router(false))
		s.homes, s.atHome = append(s.homes, p), append(s.atHome, p.trains("-n", "2", "-join", s.cloud.ticket("-owner")))
		s.atHome[n].joinsAs(4 + 2*n)()
	}
	s.atHome[0].until(6, `a tunnel is open`)
	four := s.atHome[0].trainsAs(4)
	s.cloud.powerOff()
	timed(t, 5*time.Second, "the homes train on", four)
	s.restart("-n", "2")
	timed(t, 15*time.Second, "the cloud is back", s.inCloud.joinsAs(6))
	s.seenFrom(s.homes[0], 6)
	s.homes[0].stops(append(s.atHome, s.inCloud)...)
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
	timed(t, 15*time.Second, "all train again", s.inCloud.joinsAs(3))
	if s.inCloud.lastStep() < step {
		t.Errorf("the homes were at step %d, and the cloud is at %d", step, s.inCloud.lastStep())
	}
	s.cloud.stops(append(s.atHome, s.inCloud)...)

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
	step, late := s.atHome[0].lastStep(), s.atHome[0].after(`the others may have continued`)
	s.cloud.admits("th dport 7946")
	late()
	s.restart()
	timed(t, 15*time.Second, "both train again", s.inCloud.joinsAs(2))
	if s.inCloud.lastStep() < step {
		t.Errorf("the home was at step %d, and the cloud is at %d", step, s.inCloud.lastStep())
	}
	s.cloud.stops(s.atHome[0], s.inCloud)
}

// The cloud's launcher has detached before anybody joins. Its command finds the run all the same.
func TestHomesOfDetachedCloud(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	s := &threesome{internet: newInternet(t)}
	s.cloud = s.server()
	args := append([]string{"-detach"}, cloudArgs...)
	s.cloud.trains(args...).ends(0)
	for n := range 2 {
		s.atHome = append(s.atHome, s.behind(s.router(true)).trains("-join", s.cloud.ticket()))
		s.atHome[n].joinsAs(2 + n)()
	}
	s.cloud.powerOff()
	three := s.atHome[0].trainsAs(3)
	s.restart("-detach")
	s.inCloud.ends(0, `is still running: the workers here join it`)
	three()
	s.cloud.stops(s.atHome...)
	if text := s.cloud.trains(args...).ends(0); strings.Contains(text, "looking for it") {
		t.Errorf("a run that was stopped is looked for:\n%s", text)
	}
	s.cloud.ringrun("stop").ends(0)
}

// The last peer that can be dialed is drained. The command says what that means.
func TestHomesAfterDrain(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	s := newThreesome(t, false, []bool{false})
	alone := s.atHome[0].trainsAs(1)
	s.cloud.ringrun("drain", "p0").ends(0, `^ringrun: no peer accepts incoming connections: no new peer can join`)
	alone()
	over(s.atHome[0], s.inCloud)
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
	s.cloud.stops(append(s.atHome, s.inCloud)...)
}

// A second machine joins at a port that its router forwards. Then the first is dispensable, and finds the run there.
func TestHomesSecondServer(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	idle(t)
	s := newThreesome(t, false, []bool{true, true})
	second, outside := s.forwarded()
	second.env = append(second.env, "RINGRUN_ADVERTISE="+outside+":7946")
	ticket := s.cloud.ticket("-owner")
	there := second.trains("-join", ticket)
	there.joinsAs(4)()
	three := there.trainsAs(3)
	s.cloud.powerOff()
	timed(t, 10*time.Second, "three train on", three)
	s.restart()
	timed(t, 15*time.Second, "the first is back", s.inCloud.joinsAs(4))

	// The second comes back too, by the same command, when its ticket leads nowhere.
	three = there.trainsAs(3)
	s.cloud.powerOff()
	three()
	second.powerOff()
	second.admits("th dport 7946")
	there = second.trains("-join", ticket)
	there.joinsAs(3)()
	s.restart()
	s.inCloud.joinsAs(4)()
	second.stops(append(s.atHome, s.inCloud, there)...)
}

// The homes are offline when the cloud starts again. Its new run is no secret to either side, and the old one
// can still be joined.
func TestHomesNoticeSecondRun(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	s := newThreesome(t, false, []bool{true, true})
	s.cloud.powerOff()
	for _, p := range s.homes {
		p.sh("ip link set wlan0 down")
	}
	s.cloud.admits("th dport 7946")
	s.inCloud = s.cloud.trains(cloudArgs...)
	s.inCloud.until(1, `no peer of run \w+ has answered within 10s, so a new run begins(.*\n)*.* step 1$`)
	for i, p := range s.homes {
		p.sh("ip link set wlan0 up; ip route add default via 192.168.1.1")
		s.atHome[i].until(1, `another run listens at [\d.]+:7946, where a peer of this run was`)
	}
	over(s.inCloud)
	s.inCloud = s.cloud.trains(cloudArgs...)
	s.inCloud.joinsAs(3)()
	s.cloud.stops(append(s.atHome, s.inCloud)...)
}

// Two hosts of one subnet have a firewall between them. They train through a third.
func TestHomeFirewall(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	i := newInternet(t)
	subnet := i.world.Internet.Site(laboratory.Gate{}, slow.Line{})
	third, a, b := i.at("public", slow.Line{}), i.in(subnet), i.in(subnet)
	laboratory.Cut([]*laboratory.Host{a.host}, []*laboratory.Host{b.host})
	runs := []*command{third.trains("-network", "eth0")}
	runs[0].until(1, `step 1$`)
	for n, p := range []*place{a, b} {
		runs = append(runs, p.trains("-join", third.ticket()))
		timed(t, 10*time.Second, "one more trains", runs[n+1].joinsAs(n+2))
	}
	over(runs...)
}

// Two hosts share two networks. WebRTC sends nothing in the one that -network leaves out.
func TestWebRTCKeepsToNetwork(t *testing.T) {
	parallel(t)
	i := newInternet(t)
	a := i.at("public", slow.Line{})
	b := i.behind(a)
	b.sh("ip link add other type veth peer name other netns %s; ip addr add 10.0.0.2/24 dev other; ip link set other up", a.space())
	a.sh("ip addr add 10.0.0.1/24 dev other; ip link set other up")
	a.admits("iifname other")
	a.sh("nft insert rule ip wall in iifname other counter")
	runs := []*command{a.trains("-network", "lan", "-transport", "rtc")}
	runs[0].until(1, `step 1$`)
	runs = append(runs, b.trains("-network", "wlan0", "-join", a.ticket()))
	runs[1].joinsAs(2)()
	a.sh("nft list ruleset | grep 'counter packets 0 ' || { nft list ruleset; false; }")
	over(runs...)
}

// A host of a local network gets another address: one that is a minority, a half, a majority, or all there is.
func TestHomeNewAddress(t *testing.T) {
	idle(t)
	for _, tt := range []struct {
		moves, stays int
		transport    string
	}{{1, 1, "auto"}, {1, 2, "auto"}, {2, 1, "auto"}, {2, 0, "auto"}, {1, 1, "tcp"}, {1, 1, "rtc"}} {
		t.Run(fmt.Sprint(tt.moves, " of ", tt.moves+tt.stays, " by ", tt.transport), func(t *testing.T) {
			if tt.moves != tt.stays || tt.transport != "auto" {
				ringtest.NeedTier(t, ringtest.Full)
			}
			i := newInternet(t)
			a := i.at("public", slow.Line{})
			b := i.behind(a)
			all := tt.moves + tt.stays
			runs := []*command{b.trains("-network", "wlan0", "-transport", tt.transport, "-n", strconv.Itoa(tt.moves))}
			runs[0].until(1, `step 1$`)
			if tt.stays > 0 {
				runs = append(runs, a.trains("-n", strconv.Itoa(tt.stays), "-join", b.ticket()))
				runs[1].joinsAs(all)()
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
			b.stops(runs...)
		})
	}
}
