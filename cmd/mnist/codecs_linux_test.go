package main

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// With each way to send less one peer leaves, one dies and one joins. Every sample is used as
// often as it should be, all who stay end alike, and with what an undisturbed run learns.
func TestRealCodecs(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	parallel(t)
	t.Run("short", func(t *testing.T) {
		// A method of its own, in rounds. To be quick, the model learns a few digits by heart. An
		// epoch still has several rounds: only its last one sends all.
		dir := t.TempDir()
		few := generate(1, 0, 20)
		digits := &samples{pixels: bytes.Repeat(few.pixels, 5), labels: bytes.Repeat(few.labels, 5)}
		if err := errors.Join(writePart(dir, "train", digits, 100), writePart(dir, "t10k", digits, 100)); err != nil {
			t.Fatal(err)
		}
		changes(t, "-codec topk:0.001 -local 20", 300, "-data", dir, "-batch", "4", "-shard", "1", "-lr", "0.004")
	})
	if !ringtest.InTier(ringtest.Full) {
		return
	}
	dir := digitsDir(t, generatedTrain, generatedTest)
	for _, codec := range compress.Choices() {
		t.Run(codec, func(t *testing.T) { changes(t, "-codec "+codec, 1500, "-data", dir) })
		t.Run(codec+" -local 20", func(t *testing.T) {
			ringtest.NeedTier(t, ringtest.Soak)
			changes(t, "-codec "+codec+" -local 20", 4000, "-data", dir)
		})
	}
}

func changes(t *testing.T, how string, steps int, flags ...string) {
	prog := append(strings.Fields("PROG -hidden 32 -solver momentum -lr 0.002 -steps "+strconv.Itoa(steps)), flags...)
	args := func(more ...string) []string { return slices.Concat(more, strings.Fields(how), prog) }
	calm := startJob(t, args("-n", "4")...).succeed(4)[0]

	audit := filepath.Join(t.TempDir(), "audit")
	j := startJob(t, args("-n", "4", "-min-n", "3", "-audit", audit)...)
	addr := j.addr()
	j.until(`step \d+`)
	j.drainBefore(steps*3/4, 2)
	j.kill(1, syscall.SIGKILL) // two are too few: they wait for the latecomer, with a step begun
	j.until(`view \d+: 2 peers`)
	j.release()
	late := startJob(t, args("-n", "1", "-join", addr)...)
	joined := late.succeed(1)[0]
	if status := j.wait(); status != 0 {
		t.Fatalf("status %d, want 0:\n%s", status, strings.Join(j.seen, "\n"))
	}
	stayed := 0
	for _, s := range j.summaries() {
		if s.Drained {
			continue
		}
		stayed++
		if s.Params != joined.Params || s.Steps != joined.Steps || s.Accuracy != joined.Accuracy {
			t.Errorf("rank %d ends with %+v, the latecomer with %+v", s.Rank, s, joined)
		}
	}
	if stayed != 2 {
		t.Errorf("%d of the first peers have stayed, want 2:\n%s", stayed, strings.Join(j.seen, "\n"))
	}
	t.Logf("accuracy %.4f and loss %.4f, undisturbed %.4f and %.4f", joined.Accuracy, *joined.Loss, calm.Accuracy, *calm.Loss)
	if joined.Accuracy < 0.98*calm.Accuracy {
		t.Errorf("accuracy %.4f, undisturbed %.4f", joined.Accuracy, calm.Accuracy)
	}
	if out := j.ringrun("audit", audit); !strings.Contains(out, "\nok: ") {
		t.Errorf("the audit says\n%s", out)
	}
}

// drainBefore drains a worker, and lets the run go on to a step that is some rounds beyond its brake. A drain takes effect
// only between steps, once the next ring is open. That may take longer than any number of steps, so the brake stays until then.
func (j *job) drainBefore(step, worker int) {
	j.t.Helper()
	leaving := j.processes(fmt.Sprintf("RINGRUN_ID=p%d-", worker))
	staying := slices.DeleteFunc(j.processes("RINGRUN_ID=p"), func(pid int) bool { return slices.Contains(leaving, pid) })
	j.kill(worker, syscall.SIGTERM)

	for late := time.Now().Add(hangTime); !j.ringIsOpen(staying); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(late) {
			j.t.Fatalf("no ring without worker %d has opened", worker)
		}
	}
	j.upTo(step)
	j.has(fmt.Sprintf(`worker %d has left`, worker))
}

// ringIsOpen reports whether the black boxes of the processes show the open ring of a view that has just these.
func (j *job) ringIsOpen(pids []int) bool {
	open := 0
	_ = filepath.WalkDir(j.home, func(path string, _ fs.DirEntry, _ error) error {
		if filepath.Ext(path) != blackbox.Suffix {
			return nil
		}
		text, _ := os.ReadFile(path)
		box, err := blackbox.Parse(text)
		if err == nil && box.Header.Keeper == "" && slices.Contains(pids, box.Header.PID) && hasOpenRing(box.Events, len(pids)) {
			open++
		}
		return nil
	})
	return open == len(pids)
}

// hasOpenRing reports whether the newest view in a black box has so many peers, and its ring is open.
func hasOpenRing(events []blackbox.Event, peers int) (open bool) {
	var view blackbox.Event
	for _, e := range events {
		switch e.Kind {
		case blackbox.View:
			view = e
			open = false
		case blackbox.RingOpen:
			open = e.Epoch == view.Epoch && len(view.Peers) == peers
		}
	}
	return open
}
