package releases

import (
	"strings"
	"testing"
)

// scheduleScript lengthens its schedule during training, and stops early if the file "stop" exists.
const scheduleScript = `
import os, sys, torch, ringrun
torch.manual_seed(0)
loader = torch.utils.data.DataLoader(torch.randn(64, 3), 16)
model = torch.nn.Linear(3, 1)
optimizer = torch.optim.SGD(model.parameters(), float(sys.argv[1]))
scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 8)
replica = ringrun.Replica(model, optimizer, scheduler=scheduler)
for x in replica.batches(loader, epochs=4):
    if replica.backward((model(x) - 1).square().mean()):
        replica.step()
        scheduler.step()
        if replica.steps == 5:
            scheduler.T_max *= 3
        if replica.steps == 9 and os.path.exists("stop"):
            break
print("ends with", optimizer.param_groups[0]["lr"])
`

// TestFirstSettings resumes a checkpoint that has the settings with which its run began.
func TestFirstSettings(t *testing.T) {
	forEach(t, func(r release) bool { return r.firstSettings }, func(t *testing.T, r release) {
		python := findTorch(t)
		ringrun := today(t, "cmd/ringrun")
		u := newUser(t)
		u.write("train.py", scheduleScript)
		want := u.after(u.run(ringrun, "-n 1", python, "train.py 0.1"), "ends with ")

		u.write("stop", "")
		u.run(r.built(t, "cmd/ringrun"), "-n 1 -checkpoint saved", python, "train.py 0.1")
		u.run("rm stop")

		// The script has another rate, which only the first settings can show. It has not changed the schedule.
		resumed := u.run(ringrun, "-n 1 -checkpoint saved", python, "train.py 0.5")
		const note = "Training continues with optimizer.param_groups[0].lr = 0.1 (the script has 0.5). To"
		if u.after(resumed, "ends with ") != want || !strings.Contains(resumed, note) {
			t.Errorf("want the last rate %s and the note %q; the resumed run prints:\n%s", want, note, resumed)
		}
	})
}
