package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/cmd/internal/cluster"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/report"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestStudy measures the kinds of program that users have, under the real launcher, in a directory with a model.
func TestStudy(t *testing.T) {
	systemPath := os.Getenv("PATH")
	prepareStudy(t, "./testdata/sleeper")

	const study = "report -n 1-2 -turns 1 -time 1ms "
	const sleeper = " -- -silence 30s -checkpoint saved -checkpoint-every 1 sleeper "

	t.Run("endless", func(t *testing.T) {
		says(t, study+"-json"+sleeper+"-loop shards", `"strong","np":2.*"per_step":8,.*"samples"`, `"weak","np":2.*"per_step":16,`)
		says(t, study+"-json"+sleeper+"-loop own", `"weak","np":2.*"per_step":2,.*"batches"`)
		says(t, study+"-json"+sleeper+"-fixed 4", `"strong","np":2.*"per_step":4,.*"batches"`)
		says(t, study+sleeper, `own batches`, `divides one batch among the peers`) // whether the speedup is given depends on the times
		says(t, study+sleeper+"-fixed 4", `Weak scaling: not measured.*constant`, `batches/s +its range +speedup +efficiency`)

		checkFile(t, "model", "trained", true)
		checkFile(t, "report.html", "Unfinished", false)
		if _, err := os.Stat("saved"); err == nil {
			t.Error("the study has made a checkpoint directory")
		}
	})

	t.Run("checkpoints", func(t *testing.T) {
		t.Chdir(t.TempDir())
		writeScript(t, "sleeper.sh", `sleeper -steps 8 && echo "$RINGRUN_CHECKPOINT_DIR"/* | while read -r names; do case $names in *.ckpt*) ;; *) exit 1 ;; esac; done`)
		says(t, "report -n 1 -turns 1 -time 1ms -- -checkpoint saved ./sleeper.sh", `batches/s`)
		if left, _ := filepath.Glob(".ringbench-*"); left != nil {
			t.Errorf("the study has left %v behind", left)
		}
	})

	t.Run("interrupted", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		out := new(bytes.Buffer)

		status := run(ctx, strings.Fields("ringbench "+study+"-plot p.svg"+sleeper), out, interrupter(cancel))
		if status != 1 || !strings.Contains(out.String(), "UNFINISHED") {
			t.Errorf("status %d\n%s", status, out)
		}
		checkFile(t, "report.html", "Unfinished", true)
		checkFile(t, "p.svg", "Unfinished", true)
	})

	t.Run("short", func(t *testing.T) {
		says(t, study+sleeper+"-steps 8 -fixed 4", `Strong scaling: .*(fastest|faster|noise)`, `ended before a full measurement`)
		checkFile(t, "model", "trained", true)
	})

	// This ssh starts a shell here, without the launcher's variables.
	t.Run("elsewhere", func(t *testing.T) {
		disk, tools := t.TempDir(), t.TempDir()
		t.Setenv("PATH", tools+":"+os.Getenv("PATH")+":"+systemPath)
		writeScript(t, filepath.Join(tools, "ssh"), fmt.Sprintf(`[ "$1" != -G ] || exit 0
			for last; do :; done
			exec env -i HOME='%s' PATH="$PATH" sh -c "$last"`, t.TempDir()))
		writeScript(t, filepath.Join(disk, "model"), "trained")
		program := fmt.Sprintf(`echo overwritten >'%s/model'; echo overwritten >model && exec sleeper -fixed 4`, disk)

		for _, host := range []string{"localhost", "other"} {
			args := strings.Fields("report -n 1 -turns 1 -time 1ms -- -audit model -H " + host + " sh -c")
			if out, errs, status := ringbench(t, append(args, program)...); status != 0 {
				t.Errorf("%s: status %d\n%s\n%s", host, status, out, errs)
			}
			checkFile(t, "model", "overwritten", false)
			checkFile(t, "model", "trained", true)
			checkFile(t, filepath.Join(disk, "model"), "trained", true)
		}
	})

	t.Run("older launcher", func(t *testing.T) {
		t.Setenv("PATH", t.TempDir())
		writeScript(t, filepath.Join(os.Getenv("PATH"), "ringrun"), `echo '{"workers":1}'`)
		if _, errs, status := ringbench(t, "report", "--", "sleeper"); status != 1 || !strings.Contains(errs, "older than ringbench") {
			t.Errorf("status %d, want a refusal\n%s", status, errs)
		}
	})

	t.Run("hosts", func(t *testing.T) {
		says(t, "report -turns 1 -time 1ms -- -silence 30s -H localhost:2 sleeper -fixed 4", `efficiency +turns +hosts`, `2 .* 1 \(localhost:2\)`,
			`computing +communicating +waiting`)

		out, errs, status := ringbench(t, strings.Fields("report -n 1,3 -- -H localhost:2 sleeper")...)
		if status != 1 || out != "" || !strings.Contains(errs, "-n 3: the hosts have only 2 slots") {
			t.Errorf("status %d, want 1 before the first run\n%s\n%s", status, out, errs)
		}
	})

	t.Run("slips", func(t *testing.T) {
		for args, want := range map[string]string{
			"-- ringrun -n 2 sleeper": "starts ringrun itself",
			"-n 4-1 -- sleeper":       "the smaller number first, as in 1-4",
		} {
			if out, errs, status := ringbench(t, strings.Fields("report "+args)...); status != 1 || out != "" || !strings.Contains(errs, want) {
				t.Errorf("%s: status %d, want 1 and %q\n%s\n%s", args, status, want, out, errs)
			}
		}
	})

	t.Run("collective", func(t *testing.T) {
		const sweep = " -sizes 1K -rounds 1 -min-time 1ms "
		says(t, "allreduce -H localhost:2"+sweep, ` 0  shared\n`)
		says(t, "allgather -H localhost:3"+sweep+"-- -transport tcp -tls always", `3 peers on localhost:3, tcp`, `1024 +256 +float32 +none .* 0\n`)

		for args, want := range map[string]string{
			"-H localhost:2 -n 3":          "only 2 slots",
			"-H localhost:2 -hosts 2":      "leave them out with -H",
			"-- -codec topk:0.01":          "expected one of raw, ",
			"-- -tls never sleeper":        `unexpected argument "sleeper"`,
			"-H localhost:2 --ssh-port 22": "~/.ssh/config",
			"-H localhost:2 -tls never":    "belong after --",
		} {
			out, errs, status := ringbench(t, strings.Fields("allreduce"+sweep+args)...)
			if status != 1 || out != "" || !strings.Contains(errs, want) {
				t.Errorf("%s: status %d, want 1 and %q\n%s\n%s", args, status, want, out, errs)
			}
		}

		// Only the hosts know their memory.
		if _, errs, status := ringbench(t, "allreduce", "-H", "localhost:2", "-sizes", "1024G"); status != 1 || !strings.Contains(errs, "does not fit") {
			t.Errorf("status %d, want 1 and a lack of memory\n%s", status, errs)
		}
	})

	t.Run("failing", func(t *testing.T) {
		for args, want := range map[string]string{
			"-panic":   "(with status 2): panic: out of patience",
			"-step 3":  "(with status 2): flag provided but not defined: -step",
			"-steps 2": "let it train longer",
		} {
			_, errs, status := ringbench(t, strings.Fields(study+sleeper+args)...)
			if status != 1 || !strings.Contains(errs, want) {
				t.Errorf("%s: status %d, want 1 and %q\n%s", args, status, want, errs)
			}
		}
	})
}

// TestStudyOfALoop checks what the plain program runs with, and that all runs count their work alike.
func TestStudyOfALoop(t *testing.T) {
	prepareStudy(t, "./testdata/loop")
	const study = "report -n 2 -turns 1 -time 1ms "
	const loop = " -- -silence 30s loop "

	// The program can report its kernels only through a socket, since the study discards its files.
	parts, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer parts.Close()

	says(t, study+"-json"+loop+"-tell "+parts.LocalAddr().String(), `"strong","np":2.*"per_step":1,`, `"plain","np":0.*"per_step":1,`, `"gains".*"kernels"`)
	missing := []string{"gonum.Implementation gorgonia.StandardEngine", "blas.Implementation"}
	_ = parts.SetReadDeadline(time.Now().Add(time.Minute)) // all has been sent
	for message := make([]byte, 1000); len(missing) > 0; {
		n, _, err := parts.ReadFrom(message)
		if err != nil {
			t.Fatalf("no run had %q: %v", missing, err)
		}
		missing = slices.DeleteFunc(missing, func(want string) bool { return bytes.Contains(message[:n], []byte(want)) })
	}

	says(t, study+loop+"-epochs 2", `^Train with this command:\s+ringrun -n [12] -silence 30s loop -epochs 2\s+The training of 2 epochs takes`,
		`against plain`, `Weak scaling: not measured.*constant`)
	checkFile(t, "model", "trained", true)

	out, errs, status := ringbench(t, strings.Fields(study+loop+"-needs-kernels")...)
	if status != 0 || !strings.Contains(out, "plain program has failed") || !strings.Contains(errs, "no kernels") {
		t.Errorf("status %d, want 0 and the failure of the plain program\n%s\n%s", status, out, errs)
	}
}

// TestStudyCoversAnEpoch checks that each run goes on into the next epoch, although it has enough steps before.
func TestStudyCoversAnEpoch(t *testing.T) {
	prepareStudy(t, "./testdata/loop")
	const loop = " -- -silence 30s -env GOMAXPROCS=1 loop -batches 200 -validate 1s"

	says(t, "report -n 2 -turns 1 -time 1ms -epoch 1h -json"+loop, `"np":1.*"between_epochs_ms".*"covers_epoch":true`,
		`"np":2.*"between_epochs_ms".*"covers_epoch":true`, `"plain".*"covers_epoch":true`, `"advice":\{"command":"ringrun -n .*"alone_seconds"`)
	says(t, "report -n 1 -turns 1 -time 1ms -epoch 0"+loop+" -batches 1000000", `between epochs, such as evaluating, is missing`)
}

// BenchmarkWholeRun compares the speedup and the time in a report with those of whole runs, for a loop that validates after each epoch.
func BenchmarkWholeRun(b *testing.B) {
	prepareStudy(b, "./testdata/loop")
	program := strings.Fields("loop -epochs 6 -batches 40 -pause 4ms -validate 800ms")
	wholeRun := func(peers int) float64 {
		began := time.Now()
		if out, err := exec.Command("ringrun", append([]string{"-n", fmt.Sprint(peers)}, program...)...).CombinedOutput(); err != nil {
			b.Fatalf("%v\n%s", err, out)
		}
		return time.Since(began).Seconds()
	}

	for b.Loop() {
		var out bytes.Buffer
		if status := run(b.Context(), append(strings.Fields("ringbench report -n 4 -turns 1 -json --"), program...), &out, b.Output()); status != 0 {
			b.Fatalf("status %d", status)
		}

		var last struct{ Advice report.Advice }
		lines := bytes.Split(bytes.TrimSpace(out.Bytes()), []byte("\n"))
		if err := json.Unmarshal(lines[len(lines)-1], &last); err != nil {
			b.Fatal(err)
		}

		alone, advised := wholeRun(1), wholeRun(last.Advice.Peers)
		b.ReportMetric(last.Advice.Speedup, "reported-speedup")
		b.ReportMetric(alone/advised, "whole-speedup")
		b.ReportMetric(last.Advice.Seconds, "reported-s")
		b.ReportMetric(advised, "whole-s")
	}
}

func TestUsualPeers(t *testing.T) {
	for want, slots := range map[string][]int{
		"[1]":             {1},
		"[1 2 3]":         {1, 1, 1},
		"[1 2 4 8]":       {1, 1, 1, 1, 1, 1, 1, 1},
		"[1 2 4 6 12 14]": {6, 6, 2},
	} {
		var hosts []cluster.Host
		for _, n := range slots {
			hosts = append(hosts, cluster.Host{Slots: n})
		}
		if got := fmt.Sprint(usualPeers(hosts)); got != want {
			t.Errorf("slots %v: got %s, want %s", slots, got, want)
		}
	}
}

func TestHostFactor(t *testing.T) {
	hosts := []cluster.Host{{Slots: 3}, {Slots: 1}, {Slots: 2}}
	want := map[string]float64{
		"allreduce": 4. / 3, "fused": 4. / 3, "broadcast": 1, "reduce": 1, "sendrecv": 1, "scatter": 3. / 6, "gather": 3. / 6,
		"allgather": 5. / 6, "reducescatter": 5. / 6, "allgatherv": 17. / 21, "alltoall": 9. / 6, "barrier": 0,
	}
	for _, name := range bench.Collectives() {
		factor, isKnown := want[name]
		if got := hostFactor(name, hosts); !isKnown || math.Abs(got-factor) > 1e-9 {
			t.Errorf("%s: got %v, want %v", name, got, factor)
		}
	}
}

func TestWithOption(t *testing.T) {
	for args, want := range map[string]string{
		"prog -x":               "-codec int8 prog -x",
		"-codec raw prog -x":    "-codec raw -codec int8 prog -x",
		"-codec raw -- prog -x": "-codec raw -codec int8 -- prog -x",
	} {
		if got := strings.Join(report.WithOption(strings.Fields(args), 2, []string{"-codec", "int8"}), " "); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

// prepareStudy builds the launcher and a program into bin, which becomes the PATH, and enters a directory with a model.
func prepareStudy(t testing.TB, program string) {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Merge)
	bin := t.TempDir()
	if out, err := exec.Command("go", "build", "-o", bin, "../ringrun", program).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	t.Setenv("PATH", bin)
	t.Setenv("XDG_STATE_HOME", t.TempDir())
	t.Chdir(t.TempDir())
	if err := os.WriteFile("model", []byte("trained"), 0o600); err != nil {
		t.Fatal(err)
	}
}

func writeScript(t *testing.T, file, command string) {
	t.Helper()
	if err := os.WriteFile(file, []byte("#!/bin/sh\n"+command+"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
}

// An interrupter is a standard error that interrupts the study at its first result.
type interrupter func()

func (interrupt interrupter) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte("ms a step")) {
		interrupt()
	}
	return len(b), nil
}

func checkFile(t *testing.T, file, text string, want bool) {
	t.Helper()
	contents, err := os.ReadFile(file)
	if got := bytes.Contains(contents, []byte(text)); err != nil || got != want {
		t.Errorf("%s contains %q: %v, want %v (error %v)", file, text, got, want, err)
	}
}
