package releases

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// rangesOf returns the least and the greatest element of each tensor, which do not depend on its name or its layout.
func (u user) rangesOf(file string) (ranges []string) {
	u.Helper()
	var report struct {
		Tensors []struct{ Range json.RawMessage }
	}
	if err := json.Unmarshal([]byte(u.run(today(u.T, "cmd/ringrun"), "model -json", file)), &report); err != nil {
		u.Fatal(err)
	}

	for _, tensor := range report.Tensors {
		ranges = append(ranges, string(tensor.Range))
	}
	slices.Sort(ranges)
	return ranges
}

// TestStoredWeights exports the checkpoint of a release, and then one of today, and compares each with what -save writes.
func TestStoredWeights(t *testing.T) {
	forEach(t, nil, func(t *testing.T, r release) {
		u := newUser(t)
		ringrun := today(t, "cmd/ringrun")
		u.run(r.built(t, "cmd/ringrun"), "-n 1 -checkpoint saved", r.built(t, "cmd/mnist"), "-hidden 8 -steps 5")
		u.run(ringrun, "model -export old.safetensors saved")

		resume := fmt.Sprint("-n 1 -checkpoint saved ", today(t, "cmd/mnist"), " -hidden 8 -save m.safetensors")
		u.run(ringrun, resume, "-steps 5")
		if got, want := u.rangesOf("old.safetensors"), u.rangesOf("m.safetensors"); !slices.Equal(got, want) || len(got) != 4 {
			t.Errorf("the exported tensors have the ranges %v, and those of the resumed run %v", got, want)
		}

		u.run(ringrun, resume, "-steps 6")
		if report := u.run(ringrun, "model m.safetensors saved"); !strings.Contains(report, "has the same 4 tensors") {
			t.Errorf("today's checkpoint differs from the model file:\n%s", report)
		}
	})
}

// scriptWithKnownWeights has trained, frozen and averaged tensors, and changes none of them.
const scriptWithKnownWeights = `
import ringrun, torch
model = torch.nn.Linear(2, 3)
model.weight.data = torch.arange(6.0).view(3, 2)
model.bias.requires_grad_(False).fill_(7)
model.register_buffer("scale", torch.tensor([8.0, 9.0]))
optimizer = torch.optim.SGD([model.weight], lr=0)
ring = ringrun.join(model, optimizer)
for samples in ring.sampler(8, batch=4):
    optimizer.zero_grad()
    model(torch.ones(len(samples), 2)).mean().backward()
    optimizer.step()
`

func TestStoredWeightsOfScript(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	forEach(t, func(r release) bool { return r.python }, func(t *testing.T, r release) {
		u := newUser(t)
		u.run("cp -rL", r.source(t)+"/docs/examples/pytorch/.", ".") // with the release's module
		u.write("known.py", scriptWithKnownWeights)
		u.run(r.built(t, "cmd/ringrun"), "-n 1 -checkpoint saved", findTorch(t), "known.py")

		report := strings.Join(strings.Fields(u.run(today(t, "cmd/ringrun"), "model saved")), " ")
		wanted := []string{"weight f32 [3 2] 0 5", "bias f32 [3] 7 7"}
		if r.catalogs {
			wanted = append(wanted, "scale f32 [2] 8 9")
		} else {
			wanted = append(wanted, "f64 [2] 8 9", "0.4.0 or earlier")
		}
		for _, want := range wanted {
			if !strings.Contains(report, want) {
				t.Errorf("no %q in: %s", want, report)
			}
		}
	})
}
