package releases

import (
	"bufio"
	"encoding/json"
	"io"
	"math"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// steady are options of ringrun with which a busy machine neither loses a peer nor changes the shares.
func (r release) steady() string {
	if r.commit == "ee8ae12" { // its shares are always even
		return "-n 2 -silence 1m"
	}
	return "-n 2 -silence 1m -shares even"
}

// A summary is the last line of mnist or charlm.
type summary struct {
	Steps  int
	Loss   float64 // of mnist
	Bits   float64 // of charlm
	Params string  // a hash of the weights
}

func (u user) summaryOf(args ...string) (s summary) {
	u.Helper()
	if err := json.Unmarshal([]byte(u.after(u.run(args...), "summary ")), &s); err != nil {
		u.Fatal(err)
	}
	return s
}

// isNear reports whether two runs have learned the same, apart from rounding.
func (s summary) isNear(t summary) bool {
	return s.Steps == t.Steps && math.Abs(s.Loss+s.Bits-t.Loss-t.Bits) < 1e-3
}

// examples returns the example programs to try, with options that make them quick.
func examples(r release) map[string]string {
	all := map[string]string{"cmd/mnist": "-hidden 8 -lr 0.01"}
	if ringtest.InTier(ringtest.Full) && r.modelFiles {
		all["cmd/charlm"] = "-hidden 16 -bytes 20000"
	}
	return all
}

// TestStoredRun lets a release write a checkpoint, an audit and black boxes. Today's ringrun must read all three, and
// the release's example, built with today's code, must continue the training as the release itself does.
func TestStoredRun(t *testing.T) {
	forEach(t, nil, func(t *testing.T, r release) {
		ringrun := today(t, "cmd/ringrun")
		for example, options := range examples(r) {
			u := newUser(t)
			old, oldExample := r.built(t, "cmd/ringrun"), r.built(t, example)
			first := u.summaryOf(old, r.steady(), "-checkpoint saved -audit run.jsonl", oldExample, options, "-steps 10")

			u.run(ringrun, "audit run.jsonl")
			if report := u.run(ringrun, "autopsy"); !strings.Contains(report, "peers finished normally") {
				t.Errorf("%s: the black boxes do not show a run that ended well:\n%s", example, report)
			}

			u.run("cp -r saved old")
			want := u.summaryOf(old, r.steady(), "-checkpoint old", oldExample, options, "-steps 20")
			for name, program := range map[string]string{"rebuilt": r.rebuilt(t, example), "today": today(t, example)} {
				u.run("cp -r saved", name)
				resume := []string{ringrun, "-n 2 -silence 1m -shares even -checkpoint", name, program, options}
				if got := u.summaryOf(append(resume, "-steps 10")...); got.Params != first.Params {
					t.Errorf("%s, %s: the checkpoint gives the weights %s, and had %s", example, name, got.Params, first.Params)
				}
				if got := u.summaryOf(append(resume, "-steps 20")...); !got.isNear(want) {
					t.Errorf("%s, %s: the resumed run ends with %+v, and the release's with %+v", example, name, got, want)
				}
			}
		}
	})
}

// TestOldExample checks that the example of a release learns the same with today's defaults: rebuilt, and as the
// executable that its user still has.
func TestOldExample(t *testing.T) {
	forEach(t, nil, func(t *testing.T, r release) {
		for example, options := range examples(r) {
			u := newUser(t)
			want := u.summaryOf(r.built(t, "cmd/ringrun"), r.steady(), r.built(t, example), options, "-steps 20")

			for name, program := range map[string]string{"rebuilt": r.rebuilt(t, example), "not rebuilt": r.built(t, example)} {
				if got := u.summaryOf(today(t, "cmd/ringrun"), r.steady(), program, options, "-steps 20"); !got.isNear(want) {
					t.Errorf("%s, %s: it ends with %+v, and under its release with %+v", example, name, got, want)
				}
			}
		}
	})
}

// TestWrappedLoop resumes the checkpoints of a loop with BatchSize and Epochs, without and with local steps. The release's
// example, built with today's code, must end as it does under the release.
func TestWrappedLoop(t *testing.T) {
	forEach(t, func(r release) bool { return r.wrappedLoop }, func(t *testing.T, r release) {
		oldRingrun, oldExample := r.built(t, "cmd/ringrun"), r.built(t, wrappedLoop)
		for _, options := range []string{r.steady(), r.steady() + " -local 8"} {
			u := newUser(t)
			u.run(oldRingrun, options, "-checkpoint saved -checkpoint-every 5 -checkpoint-keep 1000", oldExample, "-epochs 2")
			u.keepFirstCheckpoint("saved")
			u.run("cp -r saved copy")

			want := lastLoss(u.run(oldRingrun, options, "-checkpoint copy", oldExample, "-epochs 2"))
			resumed := u.run(today(t, "cmd/ringrun"), options, "-checkpoint saved", r.rebuilt(t, wrappedLoop), "-epochs 2")
			if got := lastLoss(resumed); got != want || want == "" || !strings.Contains(resumed, "goes on from step") {
				t.Errorf("%s: the release ends with %q; today it says:\n%s", options, want, resumed)
			}
		}
	})
}

// TestModelFiles checks that a model file of a release gives today's code the same weights as the release.
func TestModelFiles(t *testing.T) {
	forms := []string{"", "-form i8"}
	if ringtest.InTier(ringtest.Full) {
		forms = append(forms, "-form f16", "-form bf16", "-form keep=0.5")
	}

	forEach(t, func(r release) bool { return r.modelFiles }, func(t *testing.T, r release) {
		u, old := newUser(t), r.built(t, "cmd/mnist")
		for _, form := range forms {
			u.run(old, "-hidden 8,8 -steps 5 -save m.safetensors", form)
			u.run(today(t, "cmd/ringrun"), "model m.safetensors")

			// So low a rate changes no weight.
			const copyModel = "-load m.safetensors -steps 1 -lr 1e-30 -save"
			u.run(old, copyModel, "old.safetensors")
			for _, program := range []string{r.rebuilt(t, "cmd/mnist"), today(t, "cmd/mnist")} {
				u.run(program, copyModel, "new.safetensors")
				if report := u.run(today(t, "cmd/ringrun"), "model old.safetensors new.safetensors"); !strings.Contains(report, "has the same") {
					t.Errorf("%q is loaded with other weights:\n%s", form, report)
				}
			}
		}
	})
}

// TestPassphrase checks that today's ringrun reaches and stops a run that a release has started with a passphrase.
func TestPassphrase(t *testing.T) {
	forEach(t, func(r release) bool { return r.commit != "ee8ae12" }, func(t *testing.T, r release) {
		owner, elsewhere := newUser(t), newUser(t)
		for _, u := range []user{owner, elsewhere} {
			u.write("secret", "gravel orbit maple thunder violin quartz\n")
		}
		ringrun := today(t, "cmd/ringrun")

		run := owner.command(r.built(t, "cmd/ringrun"), "-secret-file secret -grace 1m", r.built(t, "cmd/mnist"), "-hidden 8 -epochs 100000")
		addr, output := owner.startTraining(run)
		go io.Copy(io.Discard, output)
		if status := elsewhere.run(ringrun, "status -secret-file secret", addr); !strings.Contains(status, "p0-") {
			t.Errorf("the status has no peer:\n%s", status)
		}
		elsewhere.run(ringrun, "stop -secret-file secret", addr)
		if err := run.Wait(); err != nil {
			t.Errorf("the run that was stopped: %v", err)
		}
	})
}

// TestMixedBuilds checks that a peer of today's build is refused by a run with an earlier version of gossip, and that this
// run goes on. A release that has today's version must instead train together with today's build.
func TestMixedBuilds(t *testing.T) {
	forEach(t, func(r release) bool { return r.commit != "ee8ae12" && r.commit != "8faea9a" }, func(t *testing.T, r release) {
		u := newUser(t)
		ringrun := today(t, "cmd/ringrun")
		const options, training = "-robust bound -grace 1m -silence 20s", "-hidden 8 -epochs 100000"

		run := u.command(ringrun, options, r.built(t, "cmd/mnist"), training)
		addr, output := u.startTraining(run)
		newcomer := u.command(ringrun, options, "-join", addr, today(t, "cmd/mnist"), training)
		said, err := newcomer.CombinedOutput()
		if err == nil || !strings.Contains(string(said), "use one build of ringrun everywhere") {
			t.Errorf("the newcomer was not refused for its build: %v\n%s", err, said)
		}

		u.readUntil(output, "refused a connection")
		u.readUntil(output, "samples/s  1 peer")
		go io.Copy(io.Discard, output)
		u.run(ringrun, "stop", addr)
		if err := run.Wait(); err != nil {
			t.Errorf("the run that was stopped: %v", err)
		}
	})
}

// startTraining starts a launcher of mnist. Once that has made a step, it returns the address, and the further output,
// which the caller must read.
func (u user) startTraining(run *exec.Cmd) (addr string, output *bufio.Reader) {
	u.Helper()
	pipe, err := run.StdoutPipe()
	if err != nil {
		u.Fatal(err)
	}
	run.Stderr = run.Stdout
	if err := run.Start(); err != nil {
		u.Fatal(err)
	}

	output = bufio.NewReader(pipe)
	said := u.readUntil(output, "loss")
	return strings.Fields(u.after(said, "ringrun -join "))[0], output
}

// readUntil returns the lines of an output, up to the first that has a marker.
func (u user) readUntil(output *bufio.Reader, marker string) (said string) {
	u.Helper()
	for !strings.Contains(said, marker) {
		line, err := output.ReadString('\n')
		said += line
		if err != nil {
			u.Fatalf("no %q in the output:\n%.5000s", marker, said)
		}
	}
	return said
}

// TestScripts checks that the PyTorch scripts of a release print the same under today's ringrun, and that it resumes
// from their checkpoints. They have the release's module beside them.
func TestScripts(t *testing.T) {
	scripts := []string{"mlp.py"}
	if ringtest.InTier(ringtest.Full) {
		scripts = append(scripts, "conv.py", "text.py")
	}

	forEach(t, func(r release) bool { return r.python }, func(t *testing.T, r release) {
		python := findTorch(t)
		for _, script := range scripts {
			u := newUser(t)
			u.run("cp -rL", filepath.Join(r.source(t), "docs/examples/pytorch")+"/.", ".")

			// The release drew other numbers for dropout after each start.
			const noDropout = "torch.nn.Dropout = torch.nn.Identity\n"
			u.write("seeded.py", "import runpy, torch\n"+noDropout+"torch.manual_seed(1)\nrunpy.run_path('"+script+"', run_name='__main__')\n")

			oldRingrun := r.built(t, "cmd/ringrun")
			u.run(oldRingrun, r.steady(), "-checkpoint saved -checkpoint-every 20 -checkpoint-keep 1000", python, "seeded.py")
			u.keepFirstCheckpoint("saved")
			u.run("cp -r saved copy")

			old := u.run(oldRingrun, r.steady(), "-checkpoint copy", python, "seeded.py")
			resumed := u.run(today(t, "cmd/ringrun"), r.steady(), "-checkpoint saved", python, "seeded.py")
			want := lastLoss(old)
			if got := lastLoss(resumed); got != want || want == "" || !strings.Contains(resumed, "goes on from step") {
				t.Errorf("%s: the release ends with %q; today it says:\n%s", script, want, resumed)
			}
		}
	})
}

func findTorch(t *testing.T) string {
	for _, python := range []string{"python3", "/usr/bin/python3"} {
		out, err := exec.Command(python, "-c", "import importlib.util as u, sys; assert u.find_spec('torch'); print(sys.executable)").Output()
		if err == nil {
			return strings.TrimSpace(string(out))
		}
	}
	t.Skip("no Python with torch (Debian: python3-torch)")
	return ""
}

// keepFirstCheckpoint removes the later checkpoints of a folder, as if the run had crashed.
func (u user) keepFirstCheckpoint(dir string) {
	u.Helper()
	all, _ := filepath.Glob(filepath.Join(u.dir, dir, "*.ckpt"))
	if len(all) < 2 {
		u.Fatalf("the checkpoints are %q, want several", all)
	}
	u.run(append([]string{"rm"}, all[1:]...)...)
}

// lastLoss returns the last line in which worker 0 reports its loss.
func lastLoss(output string) (last string) {
	for line := range strings.Lines(output) {
		if strings.HasPrefix(line, "[0] ") && strings.Contains(line, ": loss") {
			last = line
		}
	}
	return last
}

// TestOtherFrameworks builds the examples for other Go frameworks that a release has with today's code, and trains with
// one of them.
func TestOtherFrameworks(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	forEach(t, func(r release) bool { return r.tables }, func(t *testing.T, r release) {
		u, dir := newUser(t), filepath.Join(r.source(t), "docs/examples")
		if err := runIn(dir, "go", "mod", "edit", "-replace", module+"="+root(t)); err != nil {
			t.Fatal(err)
		}
		if err := goBuild(dir, "./...", u.dir+"/"); err != nil {
			t.Fatal(err)
		}
		u.run(today(t, "cmd/ringrun"), r.steady(), "./spago -epochs 1")
	})
}
