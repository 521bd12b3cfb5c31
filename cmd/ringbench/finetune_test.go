package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringbench/internal/finetune"
	"github.com/ringrun/ringrun/ring/ringtest"
)

func TestFinetuneFlags(t *testing.T) {
	for args, want := range map[string]string{
		"versus -rivals gloo-ring -transport shm": "none of [gloo-ring] uses shm",
		"versus-ddp -works gpt3":                  `"gpt3", expected one of gpt2,`,
		"versus-ddp -ways ddp,ddp":                `"ddp" is listed twice`,
		"versus-ddp -works trainer -ways replica": "trainer has only the ways [elastic ",
		"versus-ddp -other ./absent":              "-other: ",
		"versus-ddp -python ./absent":             "-python ./absent: ",
		"versus-ddp -python true":                 "not a Python interpreter",
		"versus-ddp -steps 0":                     `-steps: "0"`,
		"versus-ddp -ways hivemind -n 4":          "leave out -n",
		"versus-ddp -ways ddp -n 2,4":             "need the way limit",
		"versus-ddp -ways horovod":                "add -link",
		"versus-ddp -link fast":                   "expected rate=",
		"versus-ddp -codec int8":                  "one of raw, half",
		"versus-ddp -codec half -works trainer":   "cannot compress under DDP",
		"versus-ddp -ways clear":                  "add -link",
		"versus-ddp -ways hivemind":               "add -link",
		"versus-failures -n 1":                    `-n: "1"`,
		"versus-failures -kill-every 0":           `-kill-every: "0"`,
		"versus-failures -ways ddp":               "one of ringrun, torchrun, torchft",
		"versus-failures -plot absent/a.svg":      "-plot: ",
	} {
		if _, stderr, status := ringbench(t, strings.Fields(args)...); status != 1 || !strings.Contains(stderr, want) {
			t.Errorf("%s: status %d, %q; want %q", args, status, stderr, want)
		}
	}
}

func TestSpeedTable(t *testing.T) {
	ways := []finetune.Way{{Title: "ours"}, {Name: "ddp", Title: "theirs", Launcher: finetune.Torchrun}}
	row := func(ms, mb float64) speedRow {
		return speedRow{Speed: finetune.Speed{MedianMS: ms, MeanMS: ms + 1, PeakMB: mb}}
	}
	rows := [][]speedRow{{row(10, 70), row(20, 90)}, {row(40, 100), row(40, 100)}}

	var out bytes.Buffer
	err := writeSpeeds(&out, ways, rows)
	const want = "ms/step mean peak MB speed/ddp MB/ddp ours 15.0 16.0 80 3.00 (2.00 to 4.00) 0.80 theirs 40.0 41.0 100 1.00 1.00"
	if got := strings.Join(strings.Fields(out.String()), " "); err != nil || got != want {
		t.Errorf("got %q, %v\nwant %q", got, err, want)
	}
}

// oneTurn runs a command of the full tier, and returns the expected number of rows.
func oneTurn[Row any](t *testing.T, expected int, args ...string) (rows []Row) {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Full)
	var stdout, stderr bytes.Buffer
	if run(t.Context(), append(append([]string{"ringbench"}, args...), "-turns", "1", "-model", "tiny", "-json"), &stdout, &stderr) != 0 {
		if strings.Contains(stderr.String(), "not installed: ") {
			t.Skip(&stderr)
		}
		t.Fatal(&stderr)
	}

	for line := range bytes.Lines(stdout.Bytes()) {
		var row Row
		if err := json.Unmarshal(line, &row); err != nil {
			t.Fatal(err)
		}
		rows = append(rows, row)
	}
	if len(rows) != expected {
		t.Fatalf("%d rows, want %d:\n%s%s", len(rows), expected, &stdout, &stderr)
	}
	return rows
}

// The MLP has no dropout, so all ways that communicate in every step must learn the same weights.
func TestVersusDDPWaysAgree(t *testing.T) {
	rows := oneTurn[speedRow](t, 7, "versus-ddp", "-works", "mlp", "-steps", "3")
	for _, row := range rows {
		if (row.Options != "") != (row.Way == "tuned") {
			t.Errorf("%s has the options %q", row.Way, row.Options)
		}
		agrees := math.Abs(row.Distance/rows[0].Distance-1) < 1e-3
		if agrees == (row.Way == "limit" || row.Way == "local") {
			t.Errorf("the weights have moved by %v with %s, and by %v with %s", row.Distance, row.Way, rows[0].Distance, rows[0].Way)
		}
	}
}

// All libraries must learn the same, and send two bytes for each weight over the link. TEST_HIVEMIND names a Python that has Hivemind.
func TestVersusDDPOverLink(t *testing.T) {
	python := cmp.Or(os.Getenv("TEST_HIVEMIND"), "python3")
	rows := oneTurn[speedRow](t, 4, "versus-ddp", "-works", "mlp", "-steps", "10", "-ways", "ddp,replica,unchanged,hivemind",
		"-link", "rate=1gbit", "-codec", "half", "-python", python)

	const gradientsMB = 2 * 669_706.0 / (1 << 20)
	for _, row := range rows {
		if math.Abs(row.Distance/rows[0].Distance-1) > 1e-2 || math.Abs(row.SentMB/gradientsMB-1) > 0.2 {
			t.Errorf("%+v\nwant a distance of %v, and %.2f MB sent", row, rows[0].Distance, gradientsMB)
		}
	}
}

// The command itself fails unless the workers make the right number of updates, and end with equal weights.
func TestVersusDDPWorks(t *testing.T) {
	oneTurn[speedRow](t, 5, "versus-ddp", "-works", "gpt2,plain,bert,lora,resnet", "-ways", "replica", "-steps", "1")
}

// Activations and their gradients must cross the network once, and FSDP2's reduce-scatter must not be an all-reduce.
func TestVersusDDPShardedTraffic(t *testing.T) {
	for work, hosts := range map[string]string{"pipeline": "4", "fsdp": "2"} {
		row := oneTurn[speedRow](t, 1, "versus-ddp", "-works", work, "-n", hosts, "-steps", "2", "-ways", "unchanged", "-link", "rate=1gbit")[0]
		if ratio := row.SentMB / row.NeededMB; ratio < 0.95 || ratio > 1.25 {
			t.Errorf("%s: a host sends %.2f MB in a step, but needs to send %.2f", work, row.SentMB, row.NeededMB)
		}
	}
}

func TestVersusDDPTrainer(t *testing.T) {
	oneTurn[speedRow](t, 2, "versus-ddp", "-works", "trainer", "-ways", "elastic,ddp", "-steps", "1")
}

// TEST_TORCHFT names a Python that has torchft and transformers.
func TestVersusFailures(t *testing.T) {
	python := cmp.Or(os.Getenv("TEST_TORCHFT"), "python3")
	plot := filepath.Join(t.TempDir(), "failures.svg")
	rows := oneTurn[progressRow](t, 3, "versus-failures", "-python", python, "-steps", "310", "-kill-every", "150", "-plot", plot)
	picture, err := os.ReadFile(plot)
	if err != nil {
		t.Fatal(err)
	}

	// Under torchrun each kill undoes two updates of four samples.
	undone := map[string]int{"torchrun": 2 * 2 * 4}
	for _, row := range rows {
		if len(row.Kills) != 2 || row.Undone != undone[row.Way] || row.Updates[len(row.Updates)-1].Trained < row.Samples {
			t.Errorf("%+v\nwant 2 kills, %d samples undone, and all trained", row, undone[row.Way])
		}
		if isExact := row.Lost == 0 && row.Repeated == 0; isExact == (row.Way == "torchft") {
			t.Errorf("%s has lost %d samples and repeated %d", row.Way, row.Lost, row.Repeated)
		}
		if !bytes.Contains(picture, []byte(row.Way)) {
			t.Errorf("the plot lacks %s", row.Way)
		}
	}
}

// All libraries must learn the same among three hosts, and send each weight 4/3 times. TEST_HOROVOD names a Python that has Horovod.
func TestVersusDDPAmongHosts(t *testing.T) {
	python := cmp.Or(os.Getenv("TEST_HOROVOD"), "python3")
	rows := oneTurn[speedRow](t, 3, "versus-ddp", "-works", "emulated", "-n", "3", "-steps", "1", "-ways", "tuned,replica,horovod",
		"-link", "rate=1gbit", "-python", python)

	const sentMB = 12 * 4 / 3
	for _, row := range rows {
		if math.Abs(row.Distance/rows[0].Distance-1) > 1e-3 || math.Abs(row.SentMB/sentMB-1) > 0.2 {
			t.Errorf("%+v\nwant a distance of %v, and %d MB sent", row, rows[0].Distance, sentMB)
		}
	}
}

func TestEfficiencyTable(t *testing.T) {
	ways := []finetune.Way{{Title: "ours"}, finetune.StepWays[len(finetune.StepWays)-1]}
	turn := func(ms, overlapMS float64) []speedRow {
		return []speedRow{{Speed: finetune.Speed{MedianMS: ms, OverlapMS: overlapMS}}}
	}

	var out bytes.Buffer
	err := writeEfficiencies(&out, ways, []int{1, 8}, [][][]speedRow{{turn(100, 0), turn(100, 100)}, {turn(200, 0), turn(100, 125)}})
	const want = "efficiency (ms/step) with 1 8 ours 1.000 (100) 0.500 (200) independent processes 1.000 (100) 1.000 (100) " +
		"the limit of overlap 1.000 (100) 0.800 (125)"
	if got := strings.Join(strings.Fields(out.String()), " "); err != nil || got != want {
		t.Errorf("got %q, %v\nwant %q", got, err, want)
	}
}
