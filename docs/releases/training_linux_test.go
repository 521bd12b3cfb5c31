package releases

import (
	"cmp"
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"
)

// The checkpoints, model files, audits and black boxes of training.

var goScenarios = []scenario{
	{name: "run", since: "ee8ae12", write: writeRun, read: readRun},
	continued("local-steps", "8faea9a", "-local 2", "cmd/mnist", smallMNIST),
	continued("codec", "8faea9a", "-codec topk:0.5", "cmd/mnist", smallMNIST),
	continued("charlm", "8faea9a", "", "cmd/charlm", "-hidden 4 -text text"),
	{name: "models", since: "8faea9a", write: writeModels, read: readModels},
	{name: "batches", since: "61ee11f", write: writeBatches, read: readBatches},
	loop("wrapped", "162cbb5", "", "wrapped"),
	loop("wrapped-local-steps", "162cbb5", "-local 2", "wrapped"),
	loop("written-variables", "8131332e", "", "wrapped", "-average"),
}

var scriptScenarios = []scenario{
	joinOfRelease("join", "01b817e"),
	joinOfRelease("variables", "dd65944", "variables"),
	script("replica", "61ee11f", "", "torch", "replica.py 0.1"),
	{name: "first-settings", since: "448a37b", write: writeFirstSettings, read: readFirstSettings},
	script("trainer", "61ee11f", "-elastic", "transformers", "trainer.py").inFullTier(),
	script("lightning", "61ee11f", "-elastic", "lightning", "lit.py").inFullTier(),
}

const smallMNIST = "-hidden 2 -lr 0.01"

// The last line of mnist or charlm has a hash of the weights, and the loss.
const (
	weightsHash = `summary .*"params":"(\w+)"`
	finalLoss   = `summary .*?"(?:loss|bits)":([\d.]+)`
)

func writeRun(u user, release string) {
	u.run(u.ringrun(), steady(release), "-n 2 -checkpoint saved -audit run.jsonl", program(u.T, "cmd/mnist"), smallMNIST, "-steps 10")
}

func readRun(u user, release string) string {
	ringrun, mnist := u.ringrun(), program(u.T, "cmd/mnist")
	u.expect(u.run(ringrun, "audit run.jsonl"), "steps 1 to 10 in 1 view")
	u.expect(u.run(ringrun, "autopsy"), "peers finished normally")

	if !isRecording() {
		u.run(ringrun, "model -export exported.safetensors saved")
		u.run(ringrun, "-n 1 -checkpoint saved", mnist, smallMNIST, "-steps 10 -save resumed.safetensors")
		if got, want := u.rangesOf("exported.safetensors"), u.rangesOf("resumed.safetensors"); !slices.Equal(got, want) || len(got) != 4 {
			u.Errorf("the exported tensors have the ranges %v, and those of the resumed run %v", got, want)
		}
	}
	return u.trainOn(release, "", mnist, smallMNIST)
}

// rangesOf returns the least and the greatest element of each tensor, which do not depend on its name or its layout.
func (u user) rangesOf(file string) (ranges []string) {
	u.Helper()
	var report struct {
		Tensors []struct{ Range json.RawMessage }
	}
	if err := json.Unmarshal([]byte(u.run(u.ringrun(), "model -json", file)), &report); err != nil {
		u.Fatal(err)
	}

	for _, tensor := range report.Tensors {
		ranges = append(ranges, string(tensor.Range))
	}
	slices.Sort(ranges)
	return ranges
}

// trainOn returns the exact weights of a checkpoint of step 10, and the loss after 10 more steps, which also depends on
// the state of the solver and on the position in the data.
func (u user) trainOn(release, options, exe, args string) string {
	u.Helper()
	train := func(steps string) string {
		out := u.run(u.ringrun(), steady(release), "-n 2 -checkpoint saved", options, exe, args, "-steps", steps)
		u.expect(out, "goes on from step")
		return out
	}
	return fmt.Sprintf("weights %s, then the loss %s", u.last(train("10"), weightsHash), u.last(train("20"), finalLoss))
}

// continued returns the scenario in which an example program trains for 10 steps, and later for more.
func continued(name, since, options, pkg, args string) scenario {
	write := func(u user, release string) {
		u.write("text", strings.Repeat("Größe und Gewicht, 5 € das Stück.\r\nA ring of peers adds its gradients.\r\n", 100))
		u.run(u.ringrun(), steady(release), "-n 2 -checkpoint saved", options, program(u.T, pkg), args, "-steps 10")
		u.run("rm -rf ../.local")
	}
	read := func(u user, release string) string { return u.trainOn(release, options, program(u.T, pkg), args) }
	return scenario{name: name, since: since, write: write, read: read}
}

var modelForms = []string{"f32", "f16", "bf16", "i8", "keep=0.5"}

// copyModel makes mnist write the weights that it has read. So low a rate changes only those that are 0.
const copyModel = "-steps 1 -lr 1e-30 -load"

// lastBitsOfAZero is above the rounding of what copyModel makes of a 0, and far below any other weight.
const lastBitsOfAZero = 1e-35

func writeModels(u user, _ string) {
	mnist := program(u.T, "cmd/mnist")
	for _, form := range modelForms {
		u.run(mnist, "-hidden 2,4 -steps 5 -form", form, "-save", form+".safetensors")
		u.run(mnist, copyModel, form+".safetensors", "-save", form+".as-read.safetensors")
	}
}

func readModels(u user, _ string) string {
	for _, form := range modelForms {
		u.run(u.ringrun(), "model", form+".safetensors")
		u.run(program(u.T, "cmd/mnist"), copyModel, form+".safetensors", "-save today.safetensors")
		for _, d := range u.differences("today.safetensors", form+".as-read.safetensors") {
			if d.Elements == 0 || d.Largest > lastBitsOfAZero || d.First != d.Here || d.Note != "" {
				u.Errorf("%s is not read as the release has read it: %+v", form, d)
			}
		}
	}
	return ""
}

// A difference is a tensor that is not equal in two model files, as ringrun model describes it.
type difference struct {
	Name, First, Here, Note string
	Elements                int
	Largest                 float64
}

func (u user) differences(first, second string) []difference {
	u.Helper()
	reports := json.NewDecoder(strings.NewReader(u.run(u.ringrun(), "model -json", first, second)))
	var ofFirst, ofSecond struct{ Differs, Converted []difference }
	if err := cmp.Or(reports.Decode(&ofFirst), reports.Decode(&ofSecond)); err != nil {
		u.Fatal(err)
	}
	return append(ofSecond.Differs, ofSecond.Converted...)
}

// loop returns the scenario in which a wrapped loop of testdata/programs resumes.
func loop(name, since, options, folder string, args ...string) scenario {
	return resumed(name, since, func(u user) []string {
		return append([]string{options, program(u.T, "testdata/programs/"+folder)}, args...)
	})
}

func writeBatches(u user, release string) {
	u.interrupt(release, program(u.T, "testdata/programs/batches"), upgradeFor(release))
}

// upgradeFor returns the option with which the program batches resumes under a release.
func upgradeFor(release string) string {
	if isRecording() && isSince(lastWithProbes, release) {
		return ""
	}
	return "-upgraded"
}

// readBatches finds that a program without ring.VM is refused, and that its checkpoint still serves the upgraded one.
func readBatches(u user, release string) string {
	exe := program(u.T, "testdata/programs/batches")
	if !isRecording() {
		out := u.refused(u.ringrun(), "-n 1 -checkpoint saved", exe)
		u.expect(out, `no graph of this program has the weight "w"`)
		u.expect(out, "only if its machine has the option Ring.VM")
	}
	return u.resume(release, exe, upgradeFor(release))
}

// script returns the scenario in which a script of testdata/programs resumes.
func script(name, since, options, library, command string) scenario {
	return resumed(name, since, func(u user) []string { return []string{options, u.script(library, command), command} })
}

// script copies the script of a command into the project, and returns a Python that has a library.
func (u user) script(library, command string) string {
	name := strings.Fields(command)[0]
	u.write(path.Base(name), readFile(u.T, "testdata/programs/"+name))
	return quickPython(u.T, library)
}

func writeFirstSettings(u user, release string) {
	u.interrupt(release, u.script("torch", "replica.py"), "replica.py 0.1")
}

// readFirstSettings resumes with another rate, which only the settings with which the run began can show.
func readFirstSettings(u user, release string) string {
	out := u.run(u.ringrun(), "-n 1 -checkpoint saved", u.script("torch", "replica.py"), "replica.py 0.5")
	u.expect(out, "follows the new schedule")
	return ""
}
