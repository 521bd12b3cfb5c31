package services

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
)

// A farm is a laptop and the servers a, b and c. Each has its own disk, and can log in to the servers.
type farm struct {
	*cluster
	laptop    *host
	servers   []*host
	launchers int
}

// With so many epochs a run of adder lasts for ten minutes unless it is released.
const (
	farmEpochs  = 60
	rightResult = "each sample was used 60 to 60 times"
	rightAudit  = `(?s)steps 1 to 6\d\d .* 60 walks .*^ok: every sample`
)

func newFarm(c *cluster) *farm {
	c.t.Helper()
	f := &farm{cluster: c, laptop: c.add("laptop", "laptop")}
	c.start(exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", c.path("key"))).ends(0)
	c.append("hold", "")

	f.install(f.laptop)
	for _, name := range []string{"a", "b", "c"} {
		h := c.add(name, name)
		f.install(h)
		f.startSSHD(h)
		f.servers = append(f.servers, h)
	}
	return f
}

// install gives a host the keys. It also links the programs into its cache, since copying them would take most of the time.
func (f *farm) install(h *host) {
	script := "cd " + home + " && mkdir .ssh && cp " + f.path("key") + " .ssh/id_ed25519 && cp " + f.path("key.pub") + " .ssh/authorized_keys" +
		` && echo "* $(cat .ssh/authorized_keys)" >.ssh/known_hosts && echo KexAlgorithms ecdh-sha2-nistp256 >.ssh/config`

	files, err := cachedPrograms()
	check(f.t, err)
	for _, file := range files {
		cached := file.In(".cache/ringrun")
		script += fmt.Sprintf(" && mkdir -p %s && ln -s %s %s", filepath.Dir(cached), file.Path, cached)
	}
	h.root(script + " && chown -hR ada: .")
}

var cachedPrograms = sync.OnceValues(func() ([]remote.File, error) {
	ringrun, err1 := remote.NewFile(binDir + "/ringrun")
	adder, err2 := remote.NewFile(binDir + "/adder")
	return []remote.File{ringrun, adder}, errors.Join(err1, err2)
})

func (f *farm) startSSHD(h *host) {
	h.root("mount --bind /bin/true /usr/bin/sha256sum") // each connection would hash the programs; their size will do
	sshd := h.serve("mkdir /run/sshd && exec /usr/sbin/sshd -D -e -f /dev/null -h " + f.path("key"))
	await(f.t, sshd.output, "Server listening")
}

// reboot starts a host that has lost power.
func (f *farm) reboot(h *host) {
	h.init = f.boot(h.name, h.name).init
	h.port += "r" // the kernel removes the old cable in its own time
	h.plugIn()
	f.startSSHD(h)
}

// A launcher is a ringrun process.
type launcher struct {
	*process
	host    *host
	pidFile string
}

func (f *farm) ringrun(h *host, args string) launcher {
	f.t.Helper()
	f.launchers++
	pidFile := fmt.Sprint(".pid", f.launchers)
	l := launcher{h.login("echo $$ >" + pidFile + " && exec env --default-signal ringrun " + args), h, pidFile}

	f.t.Cleanup(func() {
		if f.t.Failed() {
			f.t.Logf("on %s, ringrun %s:\n%s", h.name, args, l.notes())
		}
	})
	return l
}

// train starts adder with some options of ringrun.
func (f *farm) train(h *host, options string) launcher {
	f.t.Helper()
	return f.ringrun(h, fmt.Sprintf("-silence 4s -grace 20s -audit audit %s adder %s %d", options, f.path("hold"), farmEpochs))
}

// release lets adder run to its end.
func (f *farm) release() { check(f.t, os.Remove(f.path("hold"))) }

func (l launcher) signal(name string) { l.host.run("kill -" + name + " $(cat " + l.pidFile + ")") }

var stepLine = regexp.MustCompile(`(?m)^\[\d+\] line \d+: step .*\n`)

// notes returns the output without the lines about steps.
func (l launcher) notes() string { return stepLine.ReplaceAllString(l.output(), "") }

// ends is process.ends for the notes. It also checks that no line of a worker is missing or repeated.
func (l launcher) ends(status int, patterns ...string) {
	l.t.Helper()
	if got := l.wait(); got != status {
		l.t.Fatalf("a launcher on %s has status %d, want %d", l.host.name, got, status)
	}
	expect(l.t, l.notes(), patterns...)

	last := map[string]int{}
	for _, match := range regexp.MustCompile(`(?m)^\[(\d+)\] line (\d+):`).FindAllStringSubmatch(l.output(), -1) {
		worker := match[1]
		line, _ := strconv.Atoi(match[2])
		if line != 1 && line != last[worker]+1 {
			l.t.Fatalf("on %s, line %d of worker %s follows line %d", l.host.name, line, worker, last[worker])
		}
		last[worker] = line
	}
}

// awaitGroup waits until the workers of exactly these hosts make a further step together.
func (f *farm) awaitGroup(members ...*host) {
	f.t.Helper()
	for _, h := range members {
		os.Remove(filepath.Join(h.disk, "ada", "progress"))
	}
	for _, h := range members {
		await(f.t, func() string { return h.read("progress") }, fmt.Sprintf("among %d$", len(members)))
	}
}

// without returns the servers except one.
func (f *farm) without(h *host) []*host {
	return slices.DeleteFunc(slices.Clone(f.servers), func(other *host) bool { return other == h })
}

// workers returns the process IDs of adder on a host.
func (h *host) workers() []string { return strings.Fields(h.root("pgrep -x adder || true")) }

// replacesWorker kills the worker of a host, and waits for another.
func (h *host) replacesWorker() {
	h.t.Helper()
	old := h.workers()
	h.root("kill -KILL " + old[0])
	await(h.t, func() string {
		now := h.workers()
		return fmt.Sprint("replaced: ", len(now) > 0 && !slices.Contains(now, old[0]))
	}, "true")
}

// awaitNoProcess waits until nothing of ringrun is left. sshd keeps the session of a dead client for hours.
func (f *farm) awaitNoProcess(all ...*host) {
	f.t.Helper()
	for _, h := range all {
		await(f.t, func() string { return h.root("ps -u ada -o args= | grep -v ^sshd || true") }, `\A\z`)
	}
}

// checkResult checks the weights on these hosts, and the audit on another.
func (f *farm) checkResult(auditor *host, finishers ...*host) {
	f.t.Helper()
	for _, h := range finishers {
		expect(f.t, h.read("progress"), rightResult)
	}
	expect(f.t, auditor.run("ringrun audit audit"), rightAudit)
}

// checkOneRun checks that all records in the audit of a host have one founder.
func (f *farm) checkOneRun(auditor *host) {
	f.t.Helper()
	founders := slices.Compact(regexp.MustCompile(`"run":"[^"]*"`).FindAllString(auditor.read("audit"), -1))
	if len(founders) != 1 {
		f.t.Errorf("the audit on %s has the runs %v, want one", auditor.name, founders)
	}
}
