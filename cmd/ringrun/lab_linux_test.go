package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A lab is some hosts with nothing on them: network namespaces with sshd, an empty
// home folder and no Go, joined by as many networks as a test wants. In
// network k host i has the addresses 10.7k.0.(i+1) and fd00:7k::(i+1), by eth<k>.
type lab struct {
	*stage
	prefix string
	names  []string
	ssh    string // folder of keys and settings
}

const labSwitch = "switch"

// newLab skips the test where there can be none.
func newLab(t *testing.T, names ...string) *lab {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Merge)
	if os.Geteuid() != 0 {
		t.Skip("network namespaces need root")
	}
	for _, p := range []string{"ip", "tc", "ssh", "ssh-keygen", "setsid", "unshare", "/usr/sbin/sshd"} {
		if _, err := exec.LookPath(p); err != nil {
			t.Skip(err)
		}
	}
	if _, err := os.Stat("/run/sshd"); err != nil {
		t.Skip("sshd has not been set up here:", err)
	}
	l := &lab{stage: newStage(t), prefix: fmt.Sprintf("ship-%d-", os.Getpid()), names: names, ssh: t.TempDir()}
	if err := exec.Command("ip", "netns", "add", l.prefix+"try").Run(); err != nil {
		t.Skip("no network namespaces here:", err)
	}
	l.must("ip", "netns", "del", l.prefix+"try")
	for _, name := range append([]string{labSwitch}, names...) {
		l.must("ip", "netns", "add", l.prefix+name)
		t.Cleanup(func() { l.must("ip", "netns", "del", l.prefix+name) })
		l.in(name, "ip", "link", "set", "lo", "up")
	}
	l.must("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", filepath.Join(l.ssh, "key"))
	return l
}

func (l *lab) must(args ...string) {
	l.t.Helper()
	if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
		l.t.Fatalf("%s: %v: %s", strings.Join(args, " "), err, out)
	}
}

// in runs a command on a host.
func (l *lab) in(host string, args ...string) {
	l.t.Helper()
	l.must(append([]string{"ip", "netns", "exec", l.prefix + host}, args...)...)
}

func labAddr(network, host int) string  { return fmt.Sprintf("10.7%d.0.%d", network, host+1) }
func labAddr6(network, host int) string { return fmt.Sprintf("fd00:7%d::%d", network, host+1) }

// join gives all hosts a link to a network, with these kinds of address.
func (l *lab) join(network int, four, six bool) {
	l.t.Helper()
	bridge, eth := fmt.Sprint("br", network), fmt.Sprint("eth", network)
	l.in(labSwitch, "ip", "link", "add", bridge, "type", "bridge")
	l.in(labSwitch, "ip", "link", "set", bridge, "up")
	for i, name := range l.names {
		port := l.port(network, i)
		l.in(labSwitch, "ip", "link", "add", port, "type", "veth", "peer", "name", eth, "netns", l.prefix+name)
		l.in(labSwitch, "ip", "link", "set", port, "master", bridge, "up")
		if four {
			l.in(name, "ip", "addr", "add", labAddr(network, i)+"/24", "dev", eth)
		}
		if six {
			l.in(name, "ip", "addr", "add", labAddr6(network, i)+"/64", "dev", eth, "nodad")
		}
		l.in(name, "ip", "link", "set", eth, "up")
	}
}

// port is the other end of a host's link.
func (l *lab) port(network, host int) string { return fmt.Sprintf("n%dh%d", network, host) }

// shape limits all links of a network.
func (l *lab) shape(network int, rate string) {
	l.t.Helper()
	for i, name := range l.names {
		tbf := []string{"root", "tbf", "rate", rate, "burst", "256kb", "latency", "50ms"}
		l.in(name, append([]string{"tc", "qdisc", "add", "dev", fmt.Sprint("eth", network)}, tbf...)...)
		l.in(labSwitch, append([]string{"tc", "qdisc", "add", "dev", l.port(network, i)}, tbf...)...)
	}
}

// hostsFile is /etc/hosts on a host, from when it is up.
func (l *lab) hostsFile(host, text string) {
	l.t.Helper()
	dir := filepath.Join("/etc/netns", l.prefix+host)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() {
		os.RemoveAll(dir)
		os.Remove("/etc/netns") // if nobody else has anything there
	})
	if err := os.WriteFile(filepath.Join(dir, "hosts"), []byte(text), 0o644); err != nil {
		l.t.Fatal(err)
	}
}

// home is what a host has of its own.
func (l *lab) home(host string) string { return filepath.Join(l.dir, "home-"+host) }

// up starts sshd on all hosts, and tells ssh how to get there: by these addresses.
func (l *lab) up(addrs ...string) {
	l.t.Helper()
	config := "BatchMode yes\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\nIdentitiesOnly yes\nIdentityFile " + l.ssh + "/key\n"
	for i, name := range l.names {
		if addrs[i] != "" {
			config += fmt.Sprintf("Host %s %s\nHostName %s\n", name, addrs[i], addrs[i])
			l.sshd(name, addrs[i])
		}
	}
	if err := os.WriteFile(l.ssh+"/config", []byte(config), 0o600); err != nil {
		l.t.Fatal(err)
	}
	bin := filepath.Join(l.ssh, "bin")
	if err := os.Mkdir(bin, 0o700); err != nil {
		l.t.Fatal(err)
	}
	ssh := "#!/bin/sh\nexec /usr/bin/ssh -F " + l.ssh + "/config \"$@\"\n"
	writeFile(l.t, bin+"/ssh", ssh, 0o700)
	l.env = append(l.env, "PATH="+bin+":"+os.Getenv("PATH"))
}

func (l *lab) sshd(name, addr string) {
	l.t.Helper()
	if err := os.Mkdir(l.home(name), 0o700); err != nil {
		l.t.Fatal(err)
	}
	key := l.ssh + "/host-" + name
	l.must("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
	config := "Port 22\nPidFile none\nStrictModes no\nUsePAM no\nPermitRootLogin yes\nPasswordAuthentication no\nPrintMotd no\n" +
		"HostKey " + key + "\nAuthorizedKeysFile " + l.ssh + "/key.pub\n" +
		"SetEnv HOME=" + l.home(name) + " XDG_CACHE_HOME=" + l.home(name) + "/cache XDG_RUNTIME_DIR=" + l.home(name) +
		" PATH=/usr/bin:/bin TEST_AS_RINGRUN=1 GORACE=atexit_sleep_ms=0 " + l.mark + "\n"
	if err := os.WriteFile(l.ssh+"/sshd-"+name, []byte(config), 0o600); err != nil {
		l.t.Fatal(err)
	}
	var said bytes.Buffer
	cmd := exec.Command("ip", "netns", "exec", l.prefix+name, "/usr/sbin/sshd", "-D", "-e", "-f", l.ssh+"/sshd-"+name)
	cmd.Stderr = &said
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if l.t.Failed() {
			l.t.Logf("sshd of %s: %s", name, said.String())
		}
	})
	l.untilListens(name, addr)
}

// untilListens asks on the host itself.
func (l *lab) untilListens(name, addr string) {
	l.t.Helper()
	look := time.NewTicker(lookEvery)
	defer look.Stop()
	late := time.After(patience)
	for {
		out, err := exec.Command("ip", "netns", "exec", l.prefix+name, "cat", "/proc/net/tcp", "/proc/net/tcp6").Output()
		if err == nil && bytes.Contains(out, []byte(":0016 ")) { // port 22
			return
		}
		select {
		case <-look.C:
		case <-late:
			l.t.Fatalf("sshd of host %s (%s) does not listen: %v", name, addr, err)
		}
	}
}

// launch runs ringrun on a host that has that name.
func (l *lab) launch(host, exe string, args ...string) *command {
	l.t.Helper()
	script := "hostname " + host + " && exec " + proc.Quote(exe) + ` "$@"`
	return l.start(exec.Command("ip", append([]string{"netns", "exec", l.prefix + host, "unshare", "--uts", "sh", "-c", script, "sh"}, args...)...))
}

func (l *lab) self() string {
	exe, err := os.Executable()
	if err != nil {
		l.t.Fatal(err)
	}
	return exe
}

// Two hosts with nothing: one command, and they train. The second time all is
// there already.
func TestBareHosts(t *testing.T) {
	if testing.Short() {
		t.Skip("builds ringrun")
	}
	l := newLab(t, "here", "a", "b")
	l.join(1, true, false)
	l.shape(1, "1gbit")
	l.up("", labAddr(1, 1), labAddr(1, 2))
	ringrun, prog := filepath.Join(l.dir, "ringrun"), filepath.Join(l.dir, "trainer")
	for out, pkg := range map[string]string{ringrun: ".", prog: "./testdata/trainer"} {
		if text, err := exec.Command("go", "build", "-o", out, pkg).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, text)
		}
	}
	pad(t, prog, 30e6)
	for _, tt := range []struct {
		start string
		limit time.Duration
	}{{"first", 30 * time.Second}, {"second", 5 * time.Second}} {
		begin := time.Now()
		r := l.launch("here", ringrun, "-H", "a,b", prog, "-steps", "20")
		r.until(2, `^\[\d\] step 1$`)
		took := time.Since(begin)
		t.Logf("the %s start: %.2f s to the first step", tt.start, took.Seconds())
		within(t, took, tt.limit)
		r.ends(0, `^ringrun: p1 reaches p0 at 10\.71\.0\.2 \(eth1\), p0 reaches p1 at 10\.71\.0\.3 \(eth1\)$`)
	}
}

// pad appends what cannot be compressed to a file, until it has at least this size.
func pad(t *testing.T, file string, size int64) {
	t.Helper()
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.Write(noise(max(size-st.Size(), 0))); err != nil {
		t.Fatal(err)
	}
}

// Whatever misleads, the hosts find a way by which they reach each other, and say
// which. The launcher runs on the first host.
func TestManyNetworks(t *testing.T) {
	docker := func(l *lab) {
		for _, name := range l.names {
			l.in(name, "ip", "link", "add", "docker0", "type", "bridge")
			l.in(name, "ip", "addr", "add", "172.17.0.1/16", "dev", "docker0")
			l.in(name, "ip", "link", "set", "docker0", "up")
		}
	}
	for _, tt := range []struct {
		name  string
		hosts []string
		setUp func(l *lab)
		args  []string
		want  string
	}{
		{"own name is loopback", []string{"a", "b"}, func(l *lab) {
			l.join(1, true, false)
			l.hostsFile("a", "127.0.0.1 localhost\n127.0.1.1 a\n10.71.0.2 b\n")
			l.hostsFile("b", "127.0.0.1 localhost\n127.0.1.1 b\n10.71.0.1 a\n")
			l.up("", "b")
		}, []string{"-H", "a,b"}, "p1 reaches p0 at 10.71.0.1 (eth1), p0 reaches p1 at 10.71.0.2 (eth1)"},
		{"same bridge on both", []string{"a", "b"}, func(l *lab) {
			docker(l)
			l.join(1, true, false)
			l.up("", "10.71.0.2")
		}, []string{"-H", "localhost,b"}, "p1 reaches p0 at 10.71.0.1 (eth1), p0 reaches p1 at 10.71.0.2 (eth1)"},
		{"IPv6 only", []string{"a", "b"}, func(l *lab) {
			l.join(1, false, true)
			l.up("", "fd00:71::2")
		}, []string{"-H", "[fd00:71::1],[fd00:71::2]"}, "p1 reaches p0 at fd00:71::1 (eth1), p0 reaches p1 at fd00:71::2 (eth1)"},
		{"first network dead", []string{"a", "b"}, func(l *lab) {
			l.join(1, true, false)
			l.join(2, true, false)
			l.in(labSwitch, "ip", "link", "set", "br1", "down") // all links are up, and nothing arrives
			l.up("", "10.72.0.2")
		}, []string{"-H", "a,b"}, "p1 reaches p0 at 10.72.0.1 (eth2), p0 reaches p1 at 10.72.0.2 (eth2)"},
		{"ssh's network is not for the others", []string{"a", "b", "c"}, func(l *lab) {
			l.join(1, true, false)
			l.join(2, true, false)
			for _, host := range []int{1, 2} { // they reach the launcher, not each other
				l.in(labSwitch, "bridge", "link", "set", "dev", l.port(1, host), "isolated", "on")
			}
			l.up("", "10.71.0.2", "10.71.0.3")
		}, []string{"-H", "a,b,c"}, "p0 is reached at 10.72.0.1 (eth2), p1 at 10.72.0.2 (eth2), p2 at 10.72.0.3 (eth2)"},
		{"equal networks", []string{"a", "b"}, func(l *lab) {
			for _, network := range []int{1, 2} {
				l.join(network, true, false)
				l.shape(network, "50mbit")
			}
			l.up("", "10.72.0.2")
		}, []string{"-H", "a,b"}, "p1 reaches p0 at 10.72.0.1 (eth2, measured *), p0 reaches p1 at 10.72.0.2 (eth2, measured *)"},
		{"the user knows better", []string{"a", "b"}, func(l *lab) {
			l.join(1, true, true)
			l.join(2, true, false)
			l.up("", "10.71.0.2")
		}, []string{"-network", "eth2", "-H", "a,b"}, "p1 reaches p0 at 10.72.0.1 (eth2), p0 reaches p1 at 10.72.0.2 (eth2)"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.name != "own name is loopback" && tt.name != "same bridge on both" {
				ringtest.NeedTier(t, ringtest.Full)
			}
			l := newLab(t, tt.hosts...)
			tt.setUp(l)
			r := l.launch("a", l.self(), append(tt.args, workerProg(t), "-env")...)
			text := r.ends(0, "^ringrun: "+strings.ReplaceAll(regexp.QuoteMeta(tt.want), `\*`, ".*")+"$")
			if strings.Contains(text, "RINGRUN_BIND=127.") {
				t.Errorf("a worker listens where only its host reaches it:\n%s", text)
			}
		})
	}
}

// Where no way leads, that is said at once, with what was tried.
func TestNoWay(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	l := newLab(t, "here", "a", "b")
	l.join(1, true, false)
	for _, host := range []int{1, 2} {
		l.in(labSwitch, "bridge", "link", "set", "dev", l.port(1, host), "isolated", "on")
	}
	l.up("", labAddr(1, 1), labAddr(1, 2))
	l.launch("here", l.self(), "-H", "a,b", workerProg(t)).ends(1,
		`^ringrun: no other host reaches host a: 10\.71\.0\.2 \(eth1\): no (answer|route); does a firewall let TCP through between the hosts\? \(ringrun doctor `)
	l.launch("here", l.self(), "-network", "10.99.0.0/16", "-H", "a,b", workerProg(t)).ends(1,
		`^ringrun: host [ab] has no address that matches -network; it has 10\.71\.0\.[23] \(eth1\) \(ringrun doctor `)
}
