package services

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

var enabled = flag.Bool("services", false, "start real servers; with -short only sshd and Slurm")

const (
	patience = 4 * time.Minute // after which something hangs
	pollTime = 200 * time.Millisecond

	userID = "4000"
	home   = "/home/ada"
)

// binDir has ringrun and the Go programs trainer, adder and rank. All hosts see it.
var binDir string

func TestMain(m *testing.M) {
	flag.Parse()
	if *enabled {
		if err := buildPrograms(); err != nil {
			log.Fatal(err)
		}
	}
	m.Run()
	os.RemoveAll(binDir)
}

var buildPrograms = sync.OnceValue(func() (err error) {
	if binDir, err = publicTempDir(); err != nil {
		return err
	}

	setting := "CGO_ENABLED=0"
	if !*enabled { // the packages that go test has compiled will do
		setting = "CGO_ENABLED=" + os.Getenv("CGO_ENABLED")
	}
	return goBuild(setting, binDir, "../..", "../../testdata/trainer", "./testdata/adder", "./testdata/rank")
})

func goBuild(setting, dir string, packages ...string) error {
	cmd := exec.Command("go", append([]string{"build", "-o", dir + "/"}, packages...)...)
	cmd.Env = append(os.Environ(), setting)
	if text, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, text)
	}
	return nil
}

// publicTempDir makes a folder that other users can enter, unlike that of t.TempDir.
func publicTempDir() (string, error) {
	dir, err := os.MkdirTemp("/tmp", "ringrun-services") // hosts do not see a TMPDIR below /home or /run
	if err != nil {
		return "", err
	}
	return dir, os.Chmod(dir, 0o755)
}

// A cluster is some hosts on one switch. All know each other's names, and the ordinary user ada.
type cluster struct {
	t      *testing.T
	dir    string
	bridge *host
	hosts  int
}

// newCluster also lets the test run in parallel.
func newCluster(t *testing.T) *cluster {
	t.Helper()
	if !*enabled {
		t.Skip("without -services")
	}
	return startCluster(t)
}

// startCluster is newCluster for a test that also runs without -services.
func startCluster(t *testing.T) *cluster {
	t.Helper()
	t.Parallel()
	check(t, buildPrograms())

	dir, err := publicTempDir()
	check(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })

	c := &cluster{t: t, dir: dir}
	c.append("passwd", readFile(t, "/etc/passwd")+"ada:*:"+userID+":"+userID+"::"+home+":/bin/sh\n"+otherAccount)
	c.append("group", readFile(t, "/etc/group")+"ada:x:"+userID+":\n")
	c.append("hosts", "127.0.0.1 localhost\n")
	c.append("nsswitch.conf", "passwd: files\ngroup: files\nhosts: files\n")

	c.bridge = c.boot("switch", "switch")
	c.bridge.root("ip link add br0 up type bridge")
	return c
}

// notShort skips a test that is not in the short form.
func notShort(t *testing.T) {
	if testing.Short() {
		t.Skip("with -short")
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	check(t, err)
	return string(text)
}

func (c *cluster) path(name string) string { return filepath.Join(c.dir, name) }

// append adds to a file in the cluster's folder.
func (c *cluster) append(name, text string) {
	c.t.Helper()
	file, err := os.OpenFile(c.path(name), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	check(c.t, err)
	_, err = file.WriteString(text)
	check(c.t, errors.Join(err, file.Close()))
}

// otherAccount is the user's account on a host that knows her under another name; see renameUser.
const otherAccount = "lovelace:*:4343:" + userID + "::/home/lovelace:/bin/sh\n"

// renameUser gives a new host that account in place of ada's. Only root can create ada's home folder there.
func (h *host) renameUser() {
	h.user, h.userID = "lovelace", "4343"
	h.root("mv /home/ada /home/lovelace && chown -hR lovelace: /home/lovelace")
}

// A host has its own network, name, processes, /run and /dev/shm. Its other files are this machine's, except /home.
type host struct {
	*cluster
	name string
	addr string
	mac  string
	port string // its end of the cable at the switch
	disk string // its /home, as the test sees it
	init *exec.Cmd

	user, userID string
}

// bootScript is process 1 of a host. Its wait also collects the orphans of servers.
const bootScript = `set -e
mount --make-rprivate /
mount -t proc none /proc
mount -t tmpfs -o mode=755 none /run
mount -t tmpfs none /dev/shm
for file in passwd group hosts nsswitch.conf; do mount --bind "$1/$file" /etc/$file; done
mkdir -p "$2/ada"
chown ada: "$2/ada"
mount --bind "$2" /home
echo "$0" >/proc/sys/kernel/hostname
ip link set lo up
echo up
sleep 1800 &
wait`

// boot starts a host without a cable. Hosts with the same disk share /home.
func (c *cluster) boot(name, disk string) *host {
	c.t.Helper()
	h := &host{cluster: c, name: name, disk: c.path("disk-" + disk), user: "ada", userID: userID}
	h.init = exec.Command("bash", "-c", bootScript, name, c.dir, h.disk)
	h.init.Stderr = os.Stderr
	h.init.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWUTS,
		Pdeathsig:  syscall.SIGKILL,
	}
	stdout, err := h.init.StdoutPipe()
	check(c.t, err)
	if err := h.init.Start(); err != nil {
		c.t.Fatalf("namespaces need root: %v", err)
	}
	c.t.Cleanup(h.halt)

	if _, err := stdout.Read(make([]byte, 8)); err != nil {
		c.t.Fatalf("host %s does not boot: %v", name, err)
	}
	return h
}

// add boots a host, and connects it to the switch.
func (c *cluster) add(name, disk string) *host {
	c.t.Helper()
	h := c.boot(name, disk)
	c.hosts++
	h.addr = fmt.Sprint("192.0.2.", c.hosts)
	h.port = fmt.Sprint("port", c.hosts)
	c.append("hosts", h.addr+" "+name+"\n")
	h.mac = fmt.Sprintf("02:00:00:00:00:%02x", c.hosts)
	h.plugIn()
	return h
}

func (h *host) plugIn() {
	h.t.Helper()
	cable := exec.Command("nsenter", "--net", "--target", h.bridge.pid(),
		"ip", "link", "add", h.port, "up", "master", "br0", "type", "veth", "peer", "name", "eth0", "address", h.mac, "netns", h.pid())
	h.start(cable).ends(0)
	h.root("ip addr add " + h.addr + "/24 dev eth0 && ip link set eth0 up")
}

func (h *host) pid() string { return strconv.Itoa(h.init.Process.Pid) }

// halt ends all processes of the host.
func (h *host) halt() {
	_ = h.init.Process.Kill() // it may have lost power before
	_ = h.init.Wait()
}

func (h *host) cutOff()    { h.bridge.root("ip link set " + h.port + " nomaster") }
func (h *host) reconnect() { h.bridge.root("ip link set " + h.port + " master br0") }

// losePower halts the host without a last packet.
func (h *host) losePower() {
	h.cutOff()
	h.halt()
}

// command returns a command that runs on the host as a user, with nothing of the test's environment but PATH.
func (h *host) command(user string, args ...string) *exec.Cmd {
	enter := []string{"--net", "--mount", "--pid", "--uts", "--target", h.pid(), "--setuid", user, "--setgid", user}
	cmd := exec.Command("nsenter", append(enter, args...)...)
	cmd.Env = []string{
		"PATH=" + binDir + ":/usr/bin:/bin:/usr/sbin:/sbin:" + os.Getenv("PATH"),
		"SLURM_CONF=" + h.path("slurm.conf"),
	}
	return cmd
}

// serve starts a shell script as root.
func (h *host) serve(script string) *process {
	h.t.Helper()
	return h.start(h.command("0", "sh", "-c", script))
}

// root runs a shell script as root, which must succeed, and returns its output.
func (h *host) root(script string) string {
	h.t.Helper()
	return h.serve(script).ends(0)
}

// login starts a shell script as the user, in the home folder.
func (h *host) login(script string) *process {
	h.t.Helper()
	return h.start(h.command(h.userID, "env", "HOME=/home/"+h.user, "USER="+h.user, "OMP_NUM_THREADS=1", "sh", "-c", "cd && "+script))
}

// run is like login, but the script must succeed. It returns its output.
func (h *host) run(script string) string {
	h.t.Helper()
	return strings.TrimSpace(h.login(script).ends(0))
}

// put writes a file in the user's home folder.
func (h *host) put(name, text string) {
	h.t.Helper()
	h.run(fmt.Sprintf("mkdir -p %s && printf %%s %s >%s", filepath.Dir(name), proc.Quote(text), name))
}

// read returns the text of such a file, or "".
func (h *host) read(name string) string {
	text, _ := os.ReadFile(filepath.Join(h.disk, h.user, name))
	return string(text)
}

// A process is a command on a host.
type process struct {
	t    *testing.T
	cmd  *exec.Cmd
	log  string // the file with its output
	done chan struct{}
}

func (c *cluster) start(cmd *exec.Cmd) *process {
	c.t.Helper()
	file, err := os.CreateTemp(c.dir, "log")
	check(c.t, err)
	defer file.Close()

	cmd.Stdout, cmd.Stderr = file, file
	check(c.t, cmd.Start())

	p := &process{t: c.t, cmd: cmd, log: file.Name(), done: make(chan struct{})}
	go func() { // it ends with its host at the latest
		defer close(p.done)
		_ = cmd.Wait()
	}()
	return p
}

func (p *process) output() string { return readFile(p.t, p.log) }

// wait returns the exit status.
func (p *process) wait() int {
	p.t.Helper()
	select {
	case <-p.done:
	case <-time.After(patience):
		p.t.Fatalf("%q does not end:\n%s", p.cmd.Args, p.output())
	}
	return p.cmd.ProcessState.ExitCode()
}

// ends checks the exit status and some patterns in the output, which it returns.
func (p *process) ends(status int, patterns ...string) string {
	p.t.Helper()
	if got := p.wait(); got != status {
		p.t.Fatalf("%q: status %d, want %d:\n%s", p.cmd.Args, got, status, p.output())
	}
	expect(p.t, p.output(), patterns...)
	return p.output()
}

func matches(text, pattern string) bool {
	return regexp.MustCompile("(?m)" + pattern).MatchString(text)
}

func expect(t *testing.T, text string, patterns ...string) {
	t.Helper()
	for _, pattern := range patterns {
		if !matches(text, pattern) {
			t.Errorf("nothing like %q in:\n%s", pattern, text)
		}
	}
}

func expectNo(t *testing.T, text, pattern string) {
	t.Helper()
	if matches(text, pattern) {
		t.Errorf("something like %q in:\n%s", pattern, text)
	}
}

// await calls look until its text matches a pattern, and returns that text.
func await(t *testing.T, look func() string, pattern string) string {
	t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(pollTime) {
		text := look()
		if matches(text, pattern) {
			return text
		}
		if time.Now().After(deadline) {
			t.Fatalf("after %v still nothing like %q in:\n%s", patience, pattern, text)
		}
	}
}
