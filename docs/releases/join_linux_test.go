package releases

import (
	"cmp"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// lastWithJoin is the last release with ringrun.join. The scripts in testdata/programs/join have written its checkpoints.
// Today those of the same name in testdata/programs/converted resume from them, and must reach the same result.
const lastWithJoin = "8131332e"

// joinScenarios have what join.py lacks. Most loops have four steps in an epoch.
var joinScenarios = []scenario{
	{name: "state", write: joined{name: "state", options: "-n 1", steps: []int{6, 8}}.write, read: readState},
	{name: "break", write: writeBreak, read: readBreak, tier: ringtest.Full},
	{name: "private", write: writePrivate, read: readPrivate},
	joined{name: "models", steps: []int{4}}.scenario().inFullTier(),
	joined{name: "accumulation", steps: []int{11}, note: "are computed again"}.scenario().inFullTier(),
	joined{name: "phases", steps: []int{4}}.scenario().inFullTier(),
	joined{name: "pairs", steps: []int{6}}.scenario().inFullTier(),
	joined{name: "plain", options: "-n 1 -local 2", steps: []int{3, 4}}.scenario().inFullTier(),
	joined{name: "sites", options: "-n 2", steps: []int{6}, hasSets: true}.scenario(),
	joined{name: "streams", options: "-n 2", steps: []int{4}, hasSets: true}.scenario().inFullTier(),
}

// A joined is a loop of loops.py.
type joined struct {
	name string
	// options are those of ringrun. The default is -n 2.
	options string
	// steps are those of the stored checkpoints.
	steps   []int
	hasSets bool
	// note is about something that cannot be carried exactly.
	note string
}

func (j joined) scenario() scenario {
	read := func(u user, _ string) string {
		var results []string
		for _, step := range j.steps {
			out := u.run(j.command(u, folderOf(step))...)
			u.expect(out, fmt.Sprint("goes on from step ", step))
			u.expect(out, j.note)
			if strings.Contains(out, noOwner) {
				u.Errorf("a needless note:\n%s", out)
			}
			results = append(results, u.last(out, `result: (.*)`))
		}
		return strings.Join(results, "\n")
	}
	return scenario{name: j.name, write: j.write, read: read}
}

// noOwner is in the note about the values that the converted script lacks.
const noOwner = "has no place for"

// command returns the command that trains with the checkpoints of a folder. More options may follow its name.
func (j joined) command(u user, folder string, args ...string) []string {
	options := cmp.Or(j.options, "-n 2")
	if j.hasSets {
		options += " " + unprotected()
	}
	u.write("parts.py", readFile(u.T, "testdata/programs/parts.py"))
	python := u.joinScript("loops.py")
	return append([]string{u.ringrun(), steady(lastWithJoin), options, "-checkpoint", folder, python, "loops.py", j.name}, args...)
}

// joinScript copies a script into the project, in the form that the tested release runs, and returns a Python for it.
func (u user) joinScript(name string) string {
	if isRecording() {
		return u.script("torch", "join/"+name)
	}
	return u.script("torch", "converted/"+name)
}

const everyStep = " -checkpoint-every 1 -checkpoint-keep 1000"

func (j joined) write(u user, _ string) {
	u.run(j.command(u, "all"+everyStep)...)
	for _, step := range j.steps {
		u.run("mkdir", folderOf(step))
		u.run("mv", u.checkpointOf("all", step), folderOf(step))
	}
	u.run("rm -rf all ../.local")
}

// checkpointOf returns the path of the checkpoint of a step.
func (u user) checkpointOf(folder string, step int) string {
	u.Helper()
	found, _ := filepath.Glob(u.path(fmt.Sprintf("%s/*-%012d.ckpt", folder, step))) // the pattern is valid
	if len(found) != 1 {
		u.Fatalf("%s has no checkpoint of step %d, perhaps because the machine is busy", folder, step)
	}
	return found[0]
}

// joinOfRelease returns the scenario in which join.py resumes.
func joinOfRelease(name, since string, args ...string) scenario {
	return resumed(name, since, func(u user) []string { return append([]string{u.joinScript("join.py"), "join.py"}, args...) })
}

// readState resumes in the middle of an epoch, and at the end of one.
func readState(u user, _ string) string {
	j := joined{name: "state", options: "-n 1"}
	if !isRecording() {
		u.checkRefusals(j)
		j.options = "-n 2" // join had the batch norm of a single process only with one peer
	}

	out := u.run(j.command(u, "step-6"+everyStep)...)
	middle := u.last(out, `result: (.*)`) + ", " + u.last(out, `history: (.*)`)
	if !isRecording() {
		u.checkUnowned(out)
		u.checkLaterCheckpoint(j, middle)
	}

	out = u.run(j.command(u, "step-8")...)
	u.expect(out, "before the script's code for the end of that epoch")
	u.expect(out, "ringrun has stepped scheduler")
	return middle + "\n" + u.last(out, `result: (.*)`)
}

// checkRefusals checks that a script that does not fit leaves the checkpoint as it is.
func (u user) checkRefusals(j joined) {
	path := u.checkpointOf("step-6", 6)
	before := readFile(u.T, path)
	for mistake, words := range map[string]string{
		"optimizer": "give Replica the optimizers that join had",
		"rows":      "has trained on 32 samples",
	} {
		u.expect(u.refused(j.command(u, "step-6", mistake)...), words)
		if readFile(u.T, path) != before {
			u.Fatalf("the checkpoint has changed when a script with other %s was refused", mistake)
		}
	}
}

// checkUnowned checks that the variables which the converted script lacks are named, and can be read.
func (u user) checkUnowned(out string) {
	names := strings.Split(u.last(out, noOwner+` (.*?)\. `), ", ")
	if slices.Sort(names); !slices.Equal(names, []string{"seen", "worst"}) {
		u.Errorf("the values without an owner are %q, want seen and worst", names)
	}

	file := u.last(out, `ringrun model -variables (\S+inherited)`)
	var report struct {
		Metadata map[string]json.RawMessage
		Tensors  []struct {
			Name  string
			Range json.RawMessage
		}
	}
	if err := json.Unmarshal([]byte(u.run(u.ringrun(), "model -json -variables", file)), &report); err != nil {
		u.Fatal(err)
	}
	if got := string(report.Metadata["counts.rows"]); got != `"48"` || report.Metadata["worst"] == nil {
		u.Errorf("the variables are %s, want worst, and 48 in counts.rows", report.Metadata)
	}

	u.run(u.ringrun(), "model -variables -export variables.safetensors", file)
	u.expect(u.last(u.run(u.ringrun(), "model variables.safetensors"), `(?m)^\s*seen (.*)`), "12")
}

// checkLaterCheckpoint resumes from the first checkpoint of the Replica, which is in the same epoch, and replaces a worker there.
func (u user) checkLaterCheckpoint(j joined, want string) {
	u.run("mkdir later")
	u.run("cp", u.checkpointOf("step-6", 7), "later")

	j.options = "-n 2 -min-n 2"
	out := u.run(j.command(u, "later", "crash")...)
	u.expect(out, "goes on from step 7")
	u.expect(out, "crashes")
	if got := u.last(out, `result: (.*)`) + ", " + u.last(out, `history: (.*)`); !isNear(got, want) {
		u.Errorf("from a later checkpoint the result is\n%s\nand from that of join\n%s", got, want)
	}
}

// writeBreak leaves the loop by break, so that the checkpoint is from the middle of a step.
func writeBreak(u user, _ string) {
	u.run(joined{name: "limit"}.command(u, "saved", "6")...)
	u.run("rm -rf ../.local")
}

func readBreak(u user, _ string) string {
	out := u.run(joined{name: "limit"}.command(u, "saved")...)
	u.expect(out, "before the rest of that step")
	if strings.Contains(out, noOwner) {
		u.Errorf("a needless note:\n%s", out)
	}
	return u.last(out, `result: (.*)`)
}

var private = joined{name: "private", options: "-n 1", hasSets: true}

func writePrivate(u user, _ string) {
	u.run(private.command(u, "saved", "6")...)
	u.run("find ../.local/state/ringrun -mindepth 1 -maxdepth 1 ! -name budgets -exec rm -r {} +")
}

// readPrivate spends the rest of the budget, and then tries to spend it again in a new run.
func readPrivate(u user, _ string) string {
	out := u.run(private.command(u, "saved")...)
	u.expect(out, "goes on from step 6")
	spent := u.last(u.refused(private.command(u, "anew")...), `has spent (ε = \S+ of \d+)`)
	return u.last(out, `result: (.*)`) + ", and " + spent
}
