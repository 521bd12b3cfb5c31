package main

import (
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// withHosts gives the stage an ssh for which every name is a host. Their agents and workers listen beyond loopback.
func (s *stage) withHosts() *stage {
	s.t.Helper()
	s.isolated()
	bin := s.t.TempDir()
	script, err := filepath.Abs("testdata/ssh")
	if err != nil {
		s.t.Fatal(err)
	}
	if err := os.Symlink(script, filepath.Join(bin, "ssh")); err != nil {
		s.t.Fatal(err)
	}
	s.onHosts(bin)
	return s
}

// onHosts lets the ssh in a folder find the hosts, which have had ringrun before.
func (s *stage) onHosts(bin string) {
	s.t.Helper()
	had, err := oldHost()
	if err != nil {
		s.t.Fatal(err)
	}
	s.env = append(s.env, "PATH="+bin+":"+fastSums()+":"+os.Getenv("PATH"), "TEST_HOSTS="+s.t.TempDir(), "TEST_HAD="+had)
}

// withNewHosts are hosts to which nothing was copied yet.
func (s *stage) withNewHosts() *stage {
	s.withHosts()
	s.env = append(s.env, "TEST_HAD=")
	return s
}

func TestHosts(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	args := []string{"-H", "a:2,me@b", newWorkerProg(t), "-env"}
	s.ringrun(args...).ends(0, `^ringrun: copying worker \(\d+ MB\) to a$`, `^ringrun: copying worker .* to me@b$`,
		`^\[0\] HOME=.*/a$`, `^\[1\] HOME=.*/a$`, `^\[2\] HOME=.*/me@b$`, `^\[2\] RINGRUN_ID=p2-`)
	if text := s.ringrun(args...).ends(0); strings.Contains(text, "copying") {
		t.Errorf("what was there is copied again:\n%s", text)
	}
	file, err := remote.NewFile(args[2])
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(file.In(envOf(s, "TEST_HOSTS")+"/a/.cache/ringrun"), 1000); err != nil {
		t.Fatal(err)
	}
	text := s.ringrun(args...).ends(0, `^ringrun: copying worker .* to a$`)
	if strings.Count(text, "copying") != 1 {
		t.Errorf("want the damaged copy replaced, nothing else:\n%s", text)
	}
}

// ~ is the home folder on the host that uses the path.
func TestHomeInPaths(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	there := envOf(s, "TEST_HOSTS") + "/a"
	writeFile(t, s.dir+"/trainer", "#!/bin/sh\nRINGRUN_BIND=127.0.0.1:0 exec "+trainerProg(t)+` "$@"`, 0o700)
	writeFile(t, s.dir+"/hostfile", "a", 0o600)
	writeFile(t, s.dir+"/run.yaml", `
hostfile: ~/hostfile
audit: ~/audit
cache: ~/my cache
output: ~/output
checkpoint: ~/saved
checkpoint-every: 1
program: ~/trainer
args: [-steps, 3]`, 0o600)
	s.ringrun("-config=~/run.yaml").ends(0, `one more peer: ringrun -join 127\.0\.0\.1:.* ~/trainer -steps 3$`)
	s.ringrun("audit", "~/audit").ends(0, "^ok: ")
	for _, pattern := range []string{"/my cache/*", "/output/*", "/saved/*"} {
		if files, _ := filepath.Glob(there + pattern); len(files) == 0 {
			t.Errorf("there is no %s", there+pattern)
		}
	}
	writeFile(t, s.dir+"/echo", "#!/bin/sh\necho \"$@\"", 0o700)
	writeFile(t, s.dir+"/run.yaml", "H: a\nprogram: ~/echo\nargs: [~/x, y~]", 0o600)
	s.ringrun("-config=~/run.yaml").ends(0, `/a/x y~$`)
	s.ringrun("~/echo", "~/x").ends(0, `~/x$`) // a shell has left it so
}

// A host's login script may print a title and no end of a line, and go on in the
// background.
func TestTalkativeLoginScript(t *testing.T) {
	parallel(t)
	newStage(t).withHosts().ringrun("-H", "titled", trainerProg(t), "-steps", "301").ends(0, `^\[0\] step 301$`)
}

// Workers on other hosts have what -env names.
func TestEnvOfOtherHosts(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	s.env = append(s.env, "TEST_BARE=a", "DATA=/data", "RATE=0.1, say")
	prog := filepath.Join(s.dir, "start.sh")
	writeFile(t, prog, "#!/bin/sh\necho \"DATA is $DATA, RATE is $RATE\"\nexec '"+workerProg(t)+"'\n", 0o700)
	s.ringrun("-H", "localhost,a", prog).ends(0, `^\[0\] DATA is /data, RATE is 0.1, say$`, `^\[1\] DATA is , RATE is $`)
	s.ringrun("-H", "a", "-env", "RATE", "-env", "DATA=x,y", prog).ends(0, `^\[0\] DATA is x,y, RATE is 0.1, say$`)
}

// envOf returns the value that counts: the last.
func envOf(s *stage, name string) string {
	for _, v := range slices.Backward(s.env) {
		if value, ok := strings.CutPrefix(v, name+"="); ok {
			return value
		}
	}
	return ""
}

func TestHostOutOfReach(t *testing.T) {
	idle(t)
	s := newStage(t).withHosts()
	begin := time.Now()
	s.ringrun("-H", "localhost,a,silent,dead", workerProg(t)).ends(1,
		`^ringrun: host dead: ssh: connect to host dead port 22: Connection refused: .*start sshd`)
	within(t, time.Since(begin), 11*time.Second)
	s.nothingLeft()
}

func TestSlowLoginIsWaitedFor(t *testing.T) {
	idle(t)
	s := newStage(t).withHosts()
	l := s.ringrun("-H", "silent,a", workerProg(t))
	l.until(1, `^ringrun: host silent: the login takes more than 9s; waiting up to 1m0s`)
	l.signal(syscall.SIGINT)
	l.ends(130)
	s.nothingLeft()
}

func TestHostIsForeign(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	l := s.ringrun("-restart", "never", "-H", "localhost:2,b:1", workerProg(t), "-stay", "p0,p1,p2")
	for _, w := range l.until(3, `^\[(\d)\] waiting (\d+) (\d+)`) {
		if w[1] == "2" {
			kill(t, w[3], syscall.SIGKILL)
		}
	}
	l.until(1, `^ringrun: lost the agent on host b, and with it worker 2: `)
	l.until(1, `^ringrun: view 3: 2 peers \(p2 was lost\)$`)
	for _, w := range l.until(3, `^\[(\d)\] waiting (\d+) (\d+)`) {
		if w[1] != "2" {
			kill(t, w[2], syscall.SIGTERM)
		}
	}
	l.ends(0, `^ringrun: done: 2 of 3 workers finished$`)
}

func TestNoOrphansOnHosts(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	l := s.ringrun("-H", "a,b", workerProg(t), "-stubborn", "-child")
	l.until(4, `waiting`)
	l.signal(syscall.SIGKILL)
	s.nothingLeft()
}

// withUname gives a host another answer to uname.
func (s *stage) withUname(host, answer string) *stage {
	s.t.Helper()
	bin := filepath.Join(envOf(s, "TEST_HOSTS"), host, "bin")
	if err := os.MkdirAll(bin, 0o700); err != nil {
		s.t.Fatal(err)
	}
	system, machine, _ := strings.Cut(answer, " ")
	script := "#!/bin/sh\ncase $1 in\n-s) echo " + system + " ;;\n-m) echo " + machine + " ;;\n*) echo somewhere ;;\nesac\n"
	writeFile(s.t, filepath.Join(bin, "uname"), script, 0o700)
	return s
}

func TestOtherPlatform(t *testing.T) {
	parallel(t)
	s := newStage(t).withNewHosts().withUname("apple", "Darwin arm64")
	s.ringrun("-H", "localhost,apple", workerProg(t)).ends(1,
		`^ringrun: host apple is darwin/arm64, and \S+/worker is for `+remote.ThisPlatform+`: give its Go code \(a directory with a main package\), `+
			`which is then built for each host, or an executable for darwin/arm64 \(ringrun doctor `)
	if _, err := os.Stat("/usr/bin/go"); err == nil {
		return // cannot be taken from PATH
	}
	ssh, _, _ := strings.Cut(envOf(s, "PATH"), ":")
	s.env = append(s.env, "PATH="+ssh+":/usr/bin:/bin")
	script := filepath.Join(s.dir, "anywhere")
	writeFile(t, script, "#!/bin/sh\nexit 3\n", 0o700)
	s.ringrun("-H", "apple", script).ends(1, `^ringrun: host apple is darwin/arm64: no go command in PATH to build ringrun for it: install Go, `+
		`or put ringrun of that platform and the same version here: \S+/ringrun-darwin-arm64 \(ringrun doctor `)
}

// Both are built for the host, and run there. The 32-bit cousin of this host's
// processor needs no other machine.
func TestCrossBuild(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	if remote.ThisPlatform != "linux/amd64" {
		t.Skipf("%s runs no programs of another platform", remote.ThisPlatform)
	}
	s := newStage(t).withNewHosts().withUname("old", "Linux i686")
	run := s.ringrun("-H", "localhost,old", "./testdata/worker", "-env")
	select {
	case <-run.done:
	case <-time.After(30 * time.Minute): // with an empty build cache this takes longer than ends would wait
	}
	run.ends(0,
		`^ringrun: building ./testdata/worker for linux/386; `, `^ringrun: building ringrun for linux/386; `,
		`^ringrun: copying worker .* to old$`, `^\[1\] HOME=.*/old$`)
	copies, _ := filepath.Glob(envOf(s, "TEST_HOSTS") + "/old/.cache/ringrun/[0-9a-f]*/[a-z]*") // without the Python package
	for _, c := range copies {
		if is, err := remote.PlatformsOf(c); err != nil || !slices.Equal(is, []string{"linux/386"}) {
			t.Errorf("%s is for %s, %v", c, is, err)
		}
	}
	if len(copies) != 2 {
		t.Errorf("copies: %q, want two", copies)
	}
}

// A host that is added later listens in the network that the user wants, or not at
// all.
func TestNetworkOfLateHost(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, byName := range []bool{false, true} {
		s := newStage(t).withHosts()
		address := s.network.Addr.String()
		network := address
		if byName {
			network = "eth0"
		}

		list := filepath.Join(s.dir, "hosts")
		write := func(text string) {
			if err := os.WriteFile(list, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		write("a\n")
		l := s.ringrun("-network", network, "-hosts-from", "cat "+list, workerProg(t), "-env", "-polite")
		l.until(1, `^\[0\] waiting`)
		write("a\nb\n")
		l.until(1, `^\[1\] RINGRUN_BIND=`+regexp.QuoteMeta(net.JoinHostPort(address, "0"))+`$`)
		l.signal(syscall.SIGTERM)
		l.until(2, `got terminated`)
		l.ends(128 + int(syscall.SIGTERM))
	}
}

// What a real Slurm does is tested in internal/services.
func TestSlurmMistakes(t *testing.T) {
	parallel(t)
	s := newStage(t)
	s.env = append(s.env, "SLURM_JOB_ID=7", "SLURM_JOB_NODELIST=n1", "PATH="+t.TempDir())
	s.ringrun(workerProg(t)).ends(1, `srun is not in PATH; add it \(module load slurm\).* \(ringrun doctor gives details\)$`)
	s.ringrun("-H", "localhost:2", workerProg(t), "-env").ends(0, `^\[1\] HOME=`)

	s.env = append(s.env, "SLURM_STEP_ID=0", "SLURM_STEP_NUM_TASKS=3", "SLURM_STEP_NODELIST=localhost", "SLURM_PROCID=0")
	s.ringrun("-detach", workerProg(t)).ends(2, `^ringrun: -detach cannot be used under srun`)
}
