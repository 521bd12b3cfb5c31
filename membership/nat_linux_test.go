package membership

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// A lab is a network of its own: a street with public addresses, and homes behind routers that
// hide them. All homes use the same private addresses.
type lab struct {
	t      *testing.T
	prefix string
}

// labs counts the labs of this process, to keep their namespaces apart.
var labs atomic.Int32

// newLab makes the test parallel, or skips it where namespaces are not allowed.
func newLab(t *testing.T) *lab {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Merge)
	if os.Geteuid() != 0 {
		t.Skip("network namespaces need root")
	}
	for _, program := range []string{"ip", "nft"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(err)
		}
	}
	t.Parallel()
	l := &lab{t, fmt.Sprintf("reach-%d-%d-", os.Getpid(), labs.Add(1))}
	if err := l.namespace("street"); err != nil {
		t.Skipf("no network namespaces: %v", err)
	}
	l.ip("street", "link add br0 up type bridge")
	return l
}

// namespace makes a namespace, which ends with the test.
func (l *lab) namespace(name string) error {
	if out, err := exec.Command("ip", "netns", "add", l.prefix+name).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	l.t.Cleanup(func() { exec.Command("ip", "netns", "del", l.prefix+name).Run() })
	return nil
}

// ip runs commands of ip in a namespace, all in one process.
func (l *lab) ip(name string, commands ...string) {
	l.t.Helper()
	cmd := exec.Command("ip", "-netns", l.prefix+name, "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		l.t.Fatalf("in %s, ip %q: %v: %s", name, commands, err, out)
	}
}

// in runs a command in a namespace.
func (l *lab) in(name string, args ...string) {
	l.t.Helper()
	args = append([]string{"netns", "exec", l.prefix + name}, args...)
	if out, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
		l.t.Fatalf("ip %v: %v: %s", args, err, out)
	}
}

// add makes a namespace with an interface whose other end, still down, is in another one. More
// commands of ip may follow.
func (l *lab) add(name, addr, other, there string, more ...string) {
	l.t.Helper()
	if err := l.namespace(name); err != nil {
		l.t.Fatal(err)
	}
	l.ip(name, append([]string{
		"link set lo up", "link add eth0 type veth peer name " + there + " netns " + l.prefix + other,
		"addr add " + addr + "/24 dev eth0", "link set eth0 up",
	}, more...)...)
}

// house gives a host a public address.
func (l *lab) house(name, addr string) {
	l.t.Helper()
	l.add(name, addr, "street", name)
	l.ip("street", "link set "+name+" master br0 up")
}

// home hides a host behind a router with a public address.
func (l *lab) home(name, addr string) {
	l.t.Helper()
	router := name + "-router"
	l.router(router, addr)
	l.add(name, "192.168.1.2", router, "lan", "route add default via 192.168.1.1")
	l.ip(router, "link set lan up", "addr add 192.168.1.1/24 dev lan")
}

// share adds a host to the network of a home.
func (l *lab) share(name, home, addr string) {
	l.t.Helper()
	router := home + "-router"
	l.add(name, addr, router, name, "route add default via 192.168.1.1")
	l.ip(router, "link add lan0 up type bridge", "link set lan master lan0", "link set "+name+" master lan0 up",
		"addr del 192.168.1.1/24 dev lan", "addr add 192.168.1.1/24 dev lan0")
}

// roam gives a host another network, with another address, behind another router.
func (l *lab) roam(name, addr string) {
	l.t.Helper()
	phone := name + "-phone"
	l.router(phone, addr)
	l.ip(name, "link del eth0", "link add wlan0 type veth peer name lan netns "+l.prefix+phone,
		"addr add 192.168.43.2/24 dev wlan0", "link set wlan0 up", "route add default via 192.168.43.1")
	l.ip(phone, "link set lan up", "addr add 192.168.43.1/24 dev lan")
}

// router makes a router that hides who is behind it.
func (l *lab) router(router, addr string) {
	l.t.Helper()
	l.house(router, addr)
	l.in(router, "sysctl", "-qw", "net.ipv4.ip_forward=1")
	l.in(router, "nft", "add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }; add rule ip nat out oifname eth0 masquerade")
}

// A resident is a peer in a namespace of its own, and what it says.
type resident struct {
	t     *testing.T
	name  string
	cmd   *exec.Cmd
	stdin io.Writer
	lines chan string
}

// move starts a peer in a namespace.
func (l *lab) move(name, bind, join string) *resident {
	l.t.Helper()
	self, err := os.Executable()
	if err != nil {
		l.t.Fatal(err)
	}
	cmd := exec.Command("ip", "netns", "exec", l.prefix+name, self, "-test.run", "^TestResident$", "-test.v")
	cmd.Env = append(os.Environ(), "RESIDENT="+name, "RESIDENT_BIND="+bind, "RESIDENT_JOIN="+join)
	out, err := cmd.StdoutPipe()
	in, err2 := cmd.StdinPipe()
	if err = errors.Join(err, err2); err == nil {
		cmd.Stderr = os.Stderr
		err = cmd.Start()
	}
	if err != nil {
		l.t.Fatal(err)
	}
	r := &resident{l.t, name, cmd, in, make(chan string, 100)}
	go func() {
		for s := bufio.NewScanner(out); s.Scan(); {
			r.lines <- s.Text()
		}
		close(r.lines)
	}()
	l.t.Cleanup(r.kill)
	return r
}

func (r *resident) kill() {
	r.cmd.Process.Kill()
	r.cmd.Wait()
}

// visits lets a peer dial another one until that works, and returns what it says then.
func (r *resident) visits(other string) string {
	r.t.Helper()
	if _, err := fmt.Fprintln(r.stdin, other); err != nil {
		r.t.Fatal(err)
	}
	return r.says("visits " + other)
}

// finds lets a peer visit another one until it needs nobody for that. Through a member it may
// be there first, if the machine is busy.
func (r *resident) finds(other string) {
	r.t.Helper()
	for !strings.Contains(r.visits(other), `via ""`) {
	}
}

// says waits for a line with these words.
func (r *resident) says(words string) string {
	r.t.Helper()
	for late := time.After(30 * time.Second); ; {
		select {
		case line, ok := <-r.lines:
			if !ok {
				r.t.Fatalf("%s ends without %q", r.name, words)
			}
			r.t.Logf("%s: %s", r.name, line)
			if strings.Contains(line, words) {
				return line
			}
		case <-late:
			r.t.Fatalf("%s never says %q", r.name, words)
		}
	}
}

// TestResident is the process of a resident: it says which views it is in, and how it reaches
// the others.
func TestResident(t *testing.T) {
	id := os.Getenv("RESIDENT")
	if id == "" {
		t.Skip("it is for the tests that start it")
	}
	cfg := Config{ID: id, Run: "lab", Secret: []byte(testSecret), Bind: os.Getenv("RESIDENT_BIND")}
	cfg.Control = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "control of "+id) })
	if os.Getenv("RESIDENT_LOG") != "" {
		cfg.Logger = zap.Must(zap.NewDevelopment()).Named(id)
	}
	client, err := ControlClient(cfg.Secret, cfg.Run)
	if err != nil {
		t.Fatal(err)
	}
	if join := os.Getenv("RESIDENT_JOIN"); join != "" {
		cfg.Join = []string{join}
	} else {
		cfg.Found = true
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	n, err := Start(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	greet, err := n.Listen("greet")
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		for {
			c, err := greet.Accept()
			if err != nil {
				return
			}
			io.WriteString(c, "I am "+id)
			c.Close()
		}
	}()
	go func() {
		for s := bufio.NewScanner(os.Stdin); s.Scan(); {
			for sleep(ctx, redial) {
				try, cancel := context.WithTimeout(ctx, time.Second)
				c, via, err := n.Dial(try, s.Text(), "greet")
				cancel()
				if err == nil {
					c.Close()
					seen, _ := n.Observed()
					fmt.Printf("%s visits %s via %q, seen at %v\n", id, s.Text(), via, seen)
					break
				}
			}
		}
	}()
	seen, reachable := n.Observed()
	fmt.Println("seen at", seen, "reached", reachable, "stun", n.STUN())
	for epoch := uint64(0); ; {
		v, err := n.Next(ctx, epoch)
		if err != nil {
			t.Fatal(err)
		}
		epoch = v.Epoch
		names := []string{}
		for _, p := range v.Peers {
			names = append(names, p.ID)
		}
		fmt.Println("view", names)
		for _, p := range v.Peers {
			word, err := ask(client, p.Addr)
			fmt.Printf("%s answers %q, %v\n", p.ID, word, err)
			if p.ID == id {
				continue
			}
			if said, via := greeted(ctx, n, p.ID, epoch); said != "" {
				fmt.Printf("to %s via %q: %s\n", p.ID, via, said)
			}
		}
	}
}

// redial is the pause between two attempts of a resident.
const redial = 10 * time.Millisecond

// greeted dials a member until it answers, or there is another view.
func greeted(ctx context.Context, n *Node, peer string, epoch uint64) (said, via string) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		n.Next(ctx, epoch)
		cancel()
	}()
	for ; ctx.Err() == nil; sleep(ctx, redial) {
		try, done := context.WithTimeout(ctx, 5*time.Second)
		c, via, err := n.Dial(try, peer, "greet")
		done()
		if err == nil {
			b, _ := io.ReadAll(c)
			c.Close()
			return string(b), via
		}
	}
	return "", ""
}

// ask is what a launcher does.
func ask(client *http.Client, addr string) (string, error) {
	r, err := client.Get("http://" + addr)
	if err != nil {
		return "", err
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	return string(b), err
}

// One peer has a public address, two are in homes of their own whose private addresses are the
// same. They form a group, and each reaches each. When one of the homes' peers is killed, the
// others go on.
//
// Promise: reachability.
func TestBehindRouters(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	l := newLab(t)
	l.house("tower", "203.0.113.1")
	l.home("cottage", "203.0.113.11")
	l.home("farm", "203.0.113.12")
	tower := l.move("tower", "203.0.113.1:7946", "")
	tower.says("view [tower]")
	began := time.Now()
	cottage := l.move("cottage", "192.168.1.2:7946", "203.0.113.1:7946")
	cottage.says("view [tower cottage]")
	t.Logf("the cottage is in after %v", time.Since(began))
	farm := l.move("farm", "192.168.1.2:7946", "203.0.113.1:7946")
	farm.says(`to tower via "": I am tower`)
	farm.says(`cottage answers "control of cottage"`)
	farm.says(`to cottage via "tower": I am cottage`)
	cottage.says(`to farm via "tower": I am farm`)
	tower.says(`farm answers "control of farm"`)
	tower.says(`to farm via "": I am farm`)
	began = time.Now()
	farm.kill()
	tower.says("view [tower cottage]")
	t.Logf("the farm is missed after %v", time.Since(began))
	began = time.Now()
	cottage.kill()
	tower.says("view [tower]")
	t.Logf("the cottage is missed after %v", time.Since(began))
}

// A laptop goes from its home to a phone's network. It stays the peer that it is, in the same
// view, and the others reach it there.
//
// Promise: reachability.
func TestRoaming(t *testing.T) {
	if testing.Short() {
		t.Skip("TestBehindRouters has the most of it")
	}
	l := newLab(t)
	l.house("tower", "203.0.113.1")
	l.home("cottage", "203.0.113.11")
	l.home("laptop", "203.0.113.12")
	tower := l.move("tower", "203.0.113.1:7946", "")
	tower.says("view [tower]")
	cottage := l.move("cottage", "192.168.1.2:7946", "203.0.113.1:7946")
	cottage.says("view [tower cottage]")
	laptop := l.move("laptop", "192.168.1.2:7946", "203.0.113.1:7946")
	laptop.says("to cottage")
	cottage.says("to laptop")
	tower.says("to laptop")
	l.roam("laptop", "203.0.113.13")
	began := time.Now()
	tower.visits("laptop")
	cottage.visits("laptop")
	laptop.visits("cottage")
	t.Logf("all reach each other after %v", time.Since(began))
	laptop.kill()
	if line := tower.says("view"); !strings.Contains(line, "[tower cottage]") {
		t.Errorf("there was a view in between: %s", line)
	}
}

// Two peers share a home, and the third has a public address. When that one dies the others go
// on, since they reach each other at home; and when one of them dies, so does the last.
//
// Promise: reachability.
func TestNeighbours(t *testing.T) {
	if testing.Short() {
		t.Skip("TestBehindRouters has the most of it")
	}
	l := newLab(t)
	l.house("tower", "203.0.113.1")
	l.home("kitchen", "203.0.113.11")
	l.share("attic", "kitchen", "192.168.1.3")
	tower := l.move("tower", "203.0.113.1:7946", "")
	tower.says("view [tower]")
	kitchen := l.move("kitchen", "192.168.1.2:7946", "203.0.113.1:7946")
	kitchen.says("view [tower kitchen]")
	attic := l.move("attic", "192.168.1.3:7946", "203.0.113.1:7946")
	attic.says("to kitchen")
	kitchen.says("to attic")
	attic.finds("kitchen")
	began := time.Now()
	tower.kill()
	attic.says("view [kitchen attic]")
	t.Logf("the tower is missed after %v", time.Since(began))
	kitchen.says("view [kitchen attic]")
	began = time.Now()
	kitchen.kill()
	attic.says("view [attic]")
	t.Logf("the kitchen is missed after %v", time.Since(began))
}

// The founder is behind a router that forwards its port, as a cloud machine is whose public
// address is not its own. It does not know that address, and the others come through it, or
// through who has. One of them cannot send packets by UDP.
func TestForwardedPort(t *testing.T) {
	if testing.Short() {
		t.Skip("TestBehindRouters has the most of it")
	}
	l := newLab(t)
	l.home("cloud", "203.0.113.1")
	l.in("cloud-router", "nft", "add chain ip nat in { type nat hook prerouting priority -100; }; "+
		"add rule ip nat in iifname eth0 meta l4proto { tcp, udp } th dport 7946 dnat to 192.168.1.2:7946")
	l.house("office", "203.0.113.2")
	l.house("tower", "203.0.113.3")
	l.home("cottage", "203.0.113.11")
	l.in("cottage-router", "nft", "add table ip filter; add chain ip filter pass { type filter hook forward priority 0; }; add rule ip filter pass meta l4proto udp drop")
	cloud := l.move("cloud", "192.168.1.2:7946", "")
	cloud.says("view [cloud]")
	began := time.Now()
	office := l.move("office", "203.0.113.2:7946", "203.0.113.1:7946")
	office.says("view [cloud office]")
	t.Logf("the office is in after %v", time.Since(began))
	began = time.Now()
	cottage := l.move("cottage", "192.168.1.2:7946", "203.0.113.1:7946")
	cottage.says("view [cloud office cottage]")
	t.Logf("the cottage is in after %v", time.Since(began))
	cottage.says(`to office via`)
	office.says(`to cottage via`)
	cloud.says(`to cottage via`)
	tower := l.move("tower", "203.0.113.3:7946", "203.0.113.2:7946")
	tower.finds("cloud")
	cloud.finds("tower")
	began = time.Now()
	cloud.kill()
	office.says("view [office cottage tower]")
	t.Logf("the cloud is missed after %v", time.Since(began))
}
