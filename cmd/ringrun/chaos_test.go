package main

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

func scriptFile(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "faults")
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// chaos lets faults happen to a trainer of so many steps. However fast that is, it ends after
// them, and after the lines that are awaited.
func (s *stage) chaos(steps int, args []string, awaited ...string) *command {
	s.t.Helper()
	brake := filepath.Join(s.t.TempDir(), "brake")
	if err := os.WriteFile(brake, nil, 0o600); err != nil {
		s.t.Fatal(err)
	}
	args = append([]string{"chaos", "-hang", "1m"}, args...)
	l := s.ringrun(append(args, "-steps", strconv.Itoa(steps), "-brake", brake)...)
	for _, line := range append(awaited, `^ringrun: all faults have happened`) {
		l.until(1, line)
	}
	if err := os.Remove(brake); err != nil {
		s.t.Fatal(err)
	}
	return l
}

// A run keeps its promises although two peers die, one joins and others are held
// up; chaos says so, and what it did.
func TestChaosOfAScript(t *testing.T) {
	parallel(t)
	file := scriptFile(t, `
kill p1 at step 10
stop p2 for 50ms
slow p0 2ms for 100ms
join at step 20
kill p0 at step 60`)
	newStage(t).chaos(130, []string{"-n", "3", "-script", file, trainerProg(t)}, `^ringrun: view \d+: \d peers \(.*p3 (is joining|joined)`).ends(0,
		`^ringrun: kill p1 at step 10$`, `^ringrun: over: stop p2 for 50ms$`, `^ringrun: join 1 at step 20$`,
		`^ringrun: 5 faults \(1 join, 1 slow, 1 stop, 2 kill\), 4 workers, 130 steps, `,
		`^ringrun: all promises kept: `)
}

// Who loads for long comes late, and who has other options is not let in: both cost the others nothing.
func TestChaosAtTheStart(t *testing.T) {
	parallel(t)
	file := scriptFile(t, `
misfit at step 5
join 1 loading 300ms
misfit 1 loading 300ms
kill p0 at step 20`)
	newStage(t).chaos(130, []string{"-n", "3", "-loading", "1s", "-script", file, trainerProg(t)}, `^ringrun: view \d+: \d peers \(.*p4 (is joining|joined)`, `^ringrun: worker 5 `).ends(0,
		`^ringrun: 4 faults \(1 join, 1 kill, 2 misfit\), 6 workers, 130 steps, `,
		`^ringrun: all promises kept: `)
}

func TestChaosOfASeed(t *testing.T) {
	parallel(t)
	ringtest.NeedTier(t, ringtest.Full)
	newStage(t).chaos(400, []string{"-n", "3", "-seed", "5", "-faults", "8", "-pause", "100ms", "-without", "cut,drain,stop", trainerProg(t)}).ends(0,
		`^ringrun: injecting random faults with the seed 5$`, `^ringrun: 8 faults`, `^ringrun: all promises kept: `)
}

// What goes wrong is said, and the status tells.
func TestChaosFindsWhatIsBroken(t *testing.T) {
	idle(t)
	s := newStage(t)
	s.ringrun("chaos", "-n", "2", "-script", scriptFile(t, "wait 1ms"), workerProg(t), "-on", "p1", "-exit", "3", "-why", "cannot count").ends(1,
		`^ringrun: BROKEN: worker 1 ended with exit status 3: cannot count$`, `^ringrun: BROKEN: .* no step was reported$`)
	s.ringrun("chaos", "-n", "2", "-script", scriptFile(t, "kill p0 at step 1000"), trainerProg(t), "-steps", "20").ends(1,
		`^ringrun: BROKEN: .*the program had ended before all faults had happened`)
	s.ringrun("chaos", "-n", "2", "-hang", "300ms", "-timeout", "15s", "-script", scriptFile(t, "wait 1ms"), trainerProg(t), "-slow", "p1").ends(1,
		`^ringrun: BROKEN: the run has not finished after 15s \(-timeout\)$`, `^ringrun: BROKEN: no step for \S+, though`)
}

func TestChaosUsage(t *testing.T) {
	parallel(t)
	s := newStage(t)
	for _, tt := range []struct {
		args   string
		status int
		want   string
	}{
		{"chaos", 2, `no PROG`},
		{"chaos -n 0 true", 2, `-n 0: expected 1 to`},
		{"chaos -script /nonexistent true", 2, `-script: open /nonexistent`},
		{"chaos -script " + scriptFile(t, "kill p9") + " true", 2, `-script .*: line 1, word 2: "p9", expected a peer, p0 to p3`},
		{"chaos -script x -seed 1 true", 2, `-script and -seed cannot be used together`},
		{"chaos -without rain true", 2, `-without rain: "rain" is not a kind of fault`},
		{"chaos -behind port true", 2, `-behind: "port": the first worker starts the run, so it must be public`},
		{"chaos -behind public,moon true", 2, `-behind: "moon", expected one of public, `},
		{"chaos -behind public,cone -script " + scriptFile(t, "cut {p0} {p1} for 1s") + " true", 2, `-behind, -script .*: the fault cut is not supported for peers behind NATs`},
		{"witness", 2, `witness`},
		{"-on-partition panic true", 2, `-on-partition panic: expected pause, stop or prefer=ID`},
	} {
		s.ringrun(strings.Fields(tt.args)...).ends(tt.status, tt.want)
	}
}

// A witness finds the run as any newcomer does, and ends with it.
func TestWitness(t *testing.T) {
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-n", "2", trainerProg(t))
	addr := l.until(1, `-join (\S+) `)[0][1]
	l.until(2, `step 1`)
	w := s.ringrun("witness", addr)
	l.until(1, `^ringrun: view 3: 2 peers$`) // with a witness
	s.ringrun("stop").ends(0)
	l.ends(0)
	w.ends(0, `^ringrun: witness of the run at `, `^ringrun: the run has ended`)
	s.ringrun("witness", addr).ends(1, `nothing answers there`)
}

// The loop of "Evaluating and stopping early" in docs/go/shards.md does what that page says, although rank 0 dies and a
// newcomer joins. Chaos accepts that the program changes its state between two steps.
func TestWhatOnePeerDoes(t *testing.T) {
	parallel(t)
	prog, err := buildProg("epochs")
	if err != nil {
		t.Fatal(err)
	}
	brake, saved := scriptFile(t, ""), filepath.Join(t.TempDir(), "best")
	l := newStage(t).ringrun("chaos", "-hang", "1m", "-silence", "20s", "-n", "3", "-script", scriptFile(t, "kill p0 at step 12\njoin"),
		prog, "-brake", brake, "-save", saved)
	l.until(1, `^ringrun: view \d+: \d peers \(.*p3 (is joining|joined)`)
	l.until(1, `^ringrun: all faults have happened`)
	if err := os.Remove(brake); err != nil {
		t.Fatal(err)
	}
	text := l.ends(0, `^\[0\] epoch 1 loss 9$`, `^\[[12]\] epoch 13 loss 3$`, `^ringrun: all promises kept: `)
	if n := strings.Count(text, "epoch 13 loss"); n != 1 {
		t.Errorf("%d peers have printed the last epoch, want rank 0 only:\n%s", n, text)
	}
	l.until(3, `^\[[123]\] stopped after 13 epochs, the best was 10$`)
	if best, err := os.ReadFile(saved); string(best) != "10" {
		t.Errorf("the model of epoch %q is saved, error %v; want epoch 10", best, err)
	}
	initial := l.until(1, `^\[0\] initial weight (\d+)$`)[0][1]
	for _, line := range l.until(3, `^\[\d\] first weight (\d+)$`) {
		if line[1] != initial {
			t.Errorf("%q, want the initial weight of rank 0, %s", line[0], initial)
		}
	}
}
