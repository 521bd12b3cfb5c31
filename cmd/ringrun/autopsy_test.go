package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/autopsy"
	"github.com/ringrun/ringrun/elastic/blackbox"
)

// pid waits until a worker has made steps, and returns its number.
func (l *command) pid(worker int) int {
	l.t.Helper()
	l.until(1, fmt.Sprintf(`^\[%d\] step \d1$`, worker))
	text := l.ringrun("status", "-json").ends(0)
	m := regexp.MustCompile(fmt.Sprintf(`"id":"p%d-[^\n]*"pid":(\d+)`, worker)).FindStringSubmatch(text)
	if m == nil {
		l.t.Fatalf("no worker %d in\n%s", worker, text)
	}
	pid, _ := strconv.Atoi(m[1])
	return pid
}

// Real processes die in all ways; what is left of them says how.
func TestAutopsy(t *testing.T) {
	t.Parallel()
	strike := func(signals ...syscall.Signal) func(l *command) {
		return func(l *command) {
			pid := l.pid(1)
			for i, s := range signals {
				if i > 0 {
					l.until(1, `^ringrun: view 3: 2 peers`)
				}
				if err := syscall.Kill(pid, s); err != nil {
					l.t.Fatal(err)
				}
			}
		}
	}
	for _, tt := range []struct {
		name   string
		args   string
		status int // of the run; -1: it is ended by SIGTERM
		during func(l *command)
		what   autopsy.What
		want   string
	}{
		{"killed", "", -1, func(l *command) { strike(syscall.SIGKILL)(l); l.until(1, `^ringrun: view 3[\s\S]*^\[0\] step \d+1$`) }, autopsy.Killed,
			`^p1 on host \S+ was killed by signal 9 \(SIGKILL\), at \d\d:\d\d:\d\d\.\d{3}, in step \d+ \(\w+(, bucket 1 of 1)?\); the others continued \d+(\.\d+)?ms later`},
		{"stopped", "-silence 0", -1, strike(syscall.SIGSTOP, syscall.SIGCONT), autopsy.Frozen,
			`^p1 on host \S+ (did not run for .* \(it was stopped, or got no CPU time\)|stopped: it has shown no sign of life since), and the others continued without it`},
		{"crash", "-steps 100 -crash p1", 1, nil, autopsy.Crashed,
			`^p1 on host \S+ crashed: panic: runtime error: index out of range \[5\] with length 0, at .*, in step 6 \(computing\); the others continued .* later, and finished normally`},
		{"exit", "-steps 100 -exit p1", 1, nil, autopsy.Exited,
			`^p1 on host \S+ exited with status 3 without notifying the other peers: no such file, at .*, in step 6 \(computing\); the others continued`},
		{"stuck", "-slow p1", -1, func(l *command) { l.until(1, `^ringrun: step 5 waits for p1`) }, autopsy.Stuck,
			`^p1 on host \S+ kept the others waiting: computing.*, at .*, in step 6; no step was completed after that$`},
		{"well", "-steps 20", 0, nil, "", `^nothing went wrong: 3 peers finished normally after step 20`},
	} {
		t.Run(tt.name, func(t *testing.T) {
			parallel(t)
			s := newStage(t)
			l := s.ringrun(append([]string{"-n", "3", "-min-n", "2", "-restart", "never", "-silence", "3s", trainerProg(t)}, strings.Fields(tt.args)...)...)
			if tt.during != nil {
				tt.during(l)
			}
			if status := tt.status; status >= 0 {
				l.ends(status)
			} else {
				l.until(1, `^ringrun: (view 3|step 5)`)
				l.signal(syscall.SIGTERM)
				<-l.done
			}
			s.ringrun("autopsy").ends(0, tt.want, `^PEER +HOST`, `^run \w{8}, `)
			var r autopsy.Report
			if err := json.Unmarshal([]byte(s.ringrun("autopsy", "-json").ends(0)), &r); err != nil {
				t.Fatal(err)
			}
			if r.Fault != nil && r.Fault.What != tt.what || r.Fault == nil && tt.what != "" || len(r.Peers) != 3 {
				t.Errorf("fault %+v, %d peers", r.Fault, len(r.Peers))
			}
		})
	}
}

// While a run goes on its peers are asked, and a folder of boxes is as good.
func TestAutopsyOfTheLiving(t *testing.T) {
	parallel(t)
	s := newStage(t)
	s.ringrun("autopsy").ends(2, `no run of this user has left a black box here`)
	l := s.ringrun("-n", "2", trainerProg(t))
	l.pid(1)
	s.ringrun("autopsy").ends(0, `^nothing went wrong so far: the run is still in progress, after step \d+`, `from .*boxes, 2 of the 2 peers of the run`)
	addr := l.until(1, `-join (\S+) `)[0][1]
	s.ringrun("autopsy", "-all", addr).ends(0, `p1: listens at `, `from 2 of the 2 peers of the run$`)
	l.signal(syscall.SIGTERM)
	<-l.done
	dirs, _ := filepath.Glob(filepath.Join(s.dir, ".local", "state", "ringrun", "*", "boxes"))
	if len(dirs) != 1 {
		t.Fatalf("folders %q", dirs)
	}
	run := filepath.Base(filepath.Dir(dirs[0]))
	for _, arg := range []string{dirs[0], filepath.Dir(dirs[0]), run, run[:4]} {
		s.ringrun("autopsy", arg).ends(0, `^run `+run+`, `)
	}
	s.ringrun("autopsy", "zz").ends(2, `there is no run zz, nor a directory of that name; the known runs are `+run)
	boxes, ends, bad, err := blackbox.ReadFolder(dirs[0])
	if err != nil || len(boxes) != 2 || len(ends) != 2 || len(bad) > 0 {
		t.Errorf("%d boxes, %v, %q, %v", len(boxes), ends, bad, err)
	}
	secret := regexp.MustCompile(`[0-9a-f]{64}`)
	files, _ := filepath.Glob(filepath.Join(dirs[0], "*"))
	for _, name := range files {
		b, err := os.ReadFile(name)
		if st, err2 := os.Stat(name); err != nil || err2 != nil || st.Mode().Perm() != 0o600 || secret.Match(b) {
			t.Errorf("%s: %v, %v, or something like a secret in it", name, err, st.Mode())
		}
	}
}

// What the hosts of a run have kept is fetched from them, by the machine that started
// it and by any other.
func TestAutopsyOfHosts(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	s.ringrun("-H", "a,b:2", "-restart", "never", trainerProg(t), "-steps", "100", "-crash", "p1").ends(1)
	text := s.ringrun("autopsy", "-H", "a,b,dead").ends(0,
		`^p1 on host \S+ crashed: panic: runtime error: .*, in step 6 \(computing\); the others continued .* later, and finished normally`,
		`; from .*boxes, host a, host b`, `^host dead: .*Connection refused`)
	run := regexp.MustCompile(`(?m)^run (\w{8}), `).FindStringSubmatch(text)[1]

	elsewhere := &stage{t: t, dir: t.TempDir(), mark: s.mark, env: s.env}
	elsewhere.env = append(elsewhere.env[:len(s.env):len(s.env)], "HOME="+elsewhere.dir, "XDG_RUNTIME_DIR="+elsewhere.dir)
	elsewhere.ringrun("autopsy", "-H", "a,b").ends(2, `name the RUN`)
	elsewhere.ringrun("autopsy", "-H", "a,b", "../"+run).ends(2, `not a valid name of a run`)
	elsewhere.ringrun("autopsy", "-H", "a,b", "12345678").ends(1, `found no black boxes of run 12345678: host a: it has no black boxes of that run; host b: `)
	elsewhere.ringrun("autopsy", "-H", "a,b", run).ends(0, `^p1 on host \S+ crashed: panic: `, `; from host a, host b`)
}
