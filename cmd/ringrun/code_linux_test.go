package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// An editedProject is a folder whose files change while a run uses them. Its programs print "process PID", and then
// become the trainer, so that no test has to import torch.
type editedProject struct {
	*stage
	root    string
	ringrun string
}

const editedScript = `import os, sys
sys.dont_write_bytecode = True
sys.path += [".", "../library"]
if os.path.exists("edit during the start"):
    os.replace("edit during the start", "model/loss.py")
with open("generated.py", "w") as file:
    file.write(f"# {os.getpid()}")
import generated, model.loss, shared
open("run.yaml").read()
open("progress.yaml").read()
open("progress.yaml", "w").write(f"pid: {os.getpid()}")
print("process", os.getpid(), os.environ["RINGRUN_EXE"])
os.execv("./trainer", ["trainer"])
`

func newEditedProject(s *stage) *editedProject {
	s.t.Helper()
	if _, err := exec.LookPath("python3"); err != nil {
		s.t.Skip("no python3")
	}
	p := &editedProject{stage: s, root: filepath.Join(s.dir, "project")}
	p.env = append(p.env, "TEST_SESSION=1") // the agents of other hosts outlive ssh
	p.ringrun, _ = os.Executable()          // the start reports an empty path

	p.replace("trainer", p.read(trainerProg(s.t)))
	p.replace("train.py", editedScript)
	p.replace("model/loss.py", "")
	p.replace("run.yaml", "")
	p.replace("progress.yaml", "")
	p.replace("../library/shared.py", "")
	p.replace("go.sh", "#!/bin/sh\necho process $$\nexec ./trainer\n")
	p.replace("python.sh", "#!/bin/sh\nexec python3 train.py\n")
	return p
}

func (p *editedProject) check(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *editedProject) read(path string) string {
	p.t.Helper()
	text, err := os.ReadFile(path)
	p.check(err)
	return string(text)
}

// replace puts a new file at a name, as linkers and installers do.
func (p *editedProject) replace(name, text string) {
	p.t.Helper()
	path := filepath.Join(p.root, name)
	p.check(os.MkdirAll(filepath.Dir(path), 0o700))
	writeFile(p.t, path+".new", text, 0o700)
	p.check(os.Rename(path+".new", path))
}

// edit changes a file, and returns the function that restores it.
func (p *editedProject) edit(name string) (restore func()) {
	text := p.read(filepath.Join(p.root, name))
	p.replace(name, text+"# edited\n")
	return func() { p.replace(name, text) }
}

func (p *editedProject) run(args string) *command {
	cmd := exec.Command(p.ringrun, strings.Fields(args)...)
	cmd.Dir = p.root
	return p.start(cmd)
}

// runTwo starts two workers, and returns the function that kills the second.
func (p *editedProject) runTwo(program string) (l *command, killSecond func()) {
	l = p.run("-n 2 -restart 9 " + program)
	l.until(1, `view \d+: 2 peers`)
	l.until(1, `^\[1\] step`)
	pid := l.until(1, `^\[1\] process (\d+)`)[0][1]
	return l, func() { kill(p.t, pid, syscall.SIGKILL) }
}

const laterWorkerJoins = `\bp[2-9] joined`

func TestChangedCodeIsRefusedUntilRestored(t *testing.T) {
	group(t)
	for _, tt := range []struct {
		program, file string
		tier          ringtest.Tier
	}{
		{"python3 -m train", "model/loss.py", ringtest.Merge},
		{"./go.sh", "trainer", ringtest.Merge},
		{"python3 train.py", "run.yaml", ringtest.Merge},
		{"python3 train.py", "train.py", ringtest.Full},
		{"python3 -m train", "train.py", ringtest.Full},
		{"python3 train.py", "../library/shared.py", ringtest.Full},
		{"./python.sh", "train.py", ringtest.Full},
		{"./go.sh", "go.sh", ringtest.Full},
		{"sh go.sh", "go.sh", ringtest.Full},
	} {
		t.Run(tt.program+" with "+tt.file, func(t *testing.T) {
			ringtest.NeedTier(t, tt.tier)
			parallel(t)
			p := newEditedProject(newStage(t))
			l, killSecond := p.runTwo(tt.program)

			restore := p.edit(tt.file)
			p.replace("next.py", "another experiment")
			killSecond()
			l.until(1, `cannot start .*/`+filepath.Base(tt.file)+` has changed since the run began`)
			restore()
			l.until(1, laterWorkerJoins)
		})
	}
}

func TestAgentAloneRefusesChangedCode(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	parallel(t)
	p := newEditedProject(newStage(t))
	p.replace("go.sh", "#!/bin/sh\necho $$ >>processes\nexec ./trainer\n")
	processes := func() []string { return strings.Fields(p.read(filepath.Join(p.root, "processes"))) }
	p.run("-n 2 -detach -restart 9 ./go.sh").ends(0)

	restore := p.edit("trainer")
	kill(t, processes()[1], syscall.SIGKILL)
	eventually(t, "a refusal in the journal", func() bool {
		return exec.Command("grep", "-rq", "trainer has changed", filepath.Join(p.dir, ".local")).Run() == nil
	})
	restore()
	eventually(t, "a replacement", func() bool { return len(processes()) == 3 })

	l := p.run("attach")
	l.until(1, `cannot start .*/trainer has changed`)
	l.signal(syscall.SIGTERM)
	l.wait()
}

func TestEditWhileAWorkerStarts(t *testing.T) {
	parallel(t)
	p := newEditedProject(newStage(t))
	l, killSecond := p.runTwo("python3 train.py")

	p.replace("edit during the start", "import signal; signal.pause()")
	killSecond()
	l.until(1, `worker 2 is refused: .*/loss.py has changed`)
	p.replace("model/loss.py", "")
	l.until(1, laterWorkerJoins)
}

func TestRingrunIsUpgradedDuringTheRun(t *testing.T) {
	parallel(t)
	p := newEditedProject(newStage(t))
	first := p.read(p.ringrun)
	p.replace("ringrun", first)
	p.ringrun = filepath.Join(p.root, "ringrun")
	l, killSecond := p.runTwo("python3 train.py")

	p.replace("ringrun", "another version")
	killSecond()
	if peer := l.until(1, `^\[2\] process \d+ (.*)`)[0][1]; p.read(peer) != first {
		t.Errorf("the replacement's peer, %s, is not the run's ringrun", peer)
	}
	l.until(1, laterWorkerJoins)
}

func TestProgramIsRebuiltDuringTheRun(t *testing.T) {
	parallel(t)
	p := newEditedProject(newStage(t).withHosts())
	p.edit("trainer") // so that no host has it
	p.replace("list", "#!/bin/sh\necho localhost; echo a")
	l := p.run("-hosts-from ./list ./trainer")
	l.until(1, `view \d+: 2 peers`)

	p.replace("trainer", "another build")
	p.replace("list", "#!/bin/sh\necho localhost:2; echo a; echo b")
	l.until(1, `view \d+: 4 peers`)
}

func TestNewHostOnASharedDiskComparesSources(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	parallel(t)
	p := newEditedProject(newStage(t).withHosts())
	p.replace("list", "#!/bin/sh\necho a:2")
	p.run("-detach -restart 9 -hosts-from ./list python3 train.py").ends(0)
	l := p.run("attach -no-results")
	defer func() {
		l.signal(syscall.SIGTERM)
		l.wait()
	}()
	l.until(1, `^\[1\] step`)

	restore := p.edit("model/loss.py")
	p.replace("list", "#!/bin/sh\necho a:2; echo b")
	l.until(1, `cannot start on host b: .*/loss.py has changed`)
	restore()
	l.until(1, `view \d+: 3 peers`)
}

func TestRestartOfAllRanksComparesSources(t *testing.T) {
	parallel(t)
	p := newEditedProject(newStage(t))
	p.replace("train.py", "import model.loss\nopen('model/loss.py', 'a').write('# edited')\nexit(1)")
	p.run("-max-restarts 1 python3 train.py").ends(1, `restart 1 of 1`, `cannot start .*/loss.py has changed`)

	// A new run takes the files as they are.
	p.replace("train.py", "import model.loss")
	p.run("python3 train.py").ends(0)
}

func TestAttachedLauncherSuppliesABlankHost(t *testing.T) {
	parallel(t)
	p := newEditedProject(newStage(t).withHosts())
	p.replace("go.sh", "#!/bin/sh\necho agent $PPID\nexec ./trainer\n")
	p.run("-detach -H localhost,a,b ./go.sh").ends(0)
	l := p.run("attach -no-results")
	defer func() {
		l.signal(syscall.SIGTERM)
		l.wait()
	}()
	agent := l.until(1, `^\[2\] agent (\d+)`)[0][1]

	p.replace("go.sh", "#!/bin/sh\nexit 3\n")
	home := filepath.Join(envOf(p.stage, "TEST_HOSTS"), "b")
	p.check(os.Rename(home, home+".lost"))
	kill(t, agent, syscall.SIGKILL)
	l.until(1, `copying go.sh .* to b`)
	l.until(1, `\bp[3-9] joined`)
}
