package services

import "testing"

// TestResumeIsOfTheSameTraining has a host with the program reader, whose file has one batch in each byte.
func TestResumeIsOfTheSameTraining(t *testing.T) {
	h := newMergeCluster(t).add("laptop", "laptop")
	putReader(t, h)
	const ringrun = "cd project && ringrun -n 2 -silence 10s -checkpoint saved "
	h.login(ringrun + "./reader -epochs 1 data/rows").ends(0)
	first := h.read("project/model")

	// Files that the program does not read may change.
	h.put("project/notes.txt", "")
	h.login(ringrun+"./reader -epochs 2 data/rows").ends(0, "from step 8", `kept as \S+/model\.~1~$`)
	if got := h.read("project/model.~1~"); got != first {
		t.Errorf("the earlier model is %s, want %s", got, first)
	}
	h.login(ringrun + "./reader -epochs 2 data/rows").ends(0)
	h.login(ringrun+"./reader -epochs 2 -pause 1ms data/rows").ends(1, "other arguments than before, but nothing was trained")

	h.put("project/data/rows", "launches")
	h.login(ringrun+"./reader -epochs 2 data/rows").ends(1, "trained on other data: changed: data/rows")
	h.login(ringrun+"-checkpoint-anyway ./reader -epochs 3 data/rows").ends(0, "from step 16")
	expect(t, h.run("ls -A project | grep model"), `\Amodel\nmodel.~1~\nmodel.~2~\s*\z`)
}

// A step takes longer than the default of -grace, for the launcher, for ringrun stop, and for an agent alone.
func TestStopInALongStep(t *testing.T) {
	for _, how := range []string{"kill $(cat pid)", "ringrun stop", "kill $(pgrep -f '[r]ingrun _agent')"} {
		t.Run(how, func(t *testing.T) {
			h := newCluster(t).add("laptop", "laptop")
			putReader(t, h)
			run := h.login("cd project && echo $$ >../pid && exec ringrun -n 2 -checkpoint saved ./reader -pause 8s data/rows")
			await(t, run.output, "in batch 1")
			h.run(how)
			run.wait()
			expectNo(t, run.output(), "killing|lost|SIGKILL")
			expect(t, h.run("ls project/saved"), `0[2-4]\.ckpt`)
		})
	}
}

func TestLastCheckpointOnAFullDisk(t *testing.T) {
	h := newCluster(t).add("laptop", "laptop")
	putReader(t, h)
	h.root("mkdir /run/small && mount -t tmpfs -o size=1m,mode=777 small /run/small")
	const ringrun = "cd project && ringrun -n 2 -silence 10s -checkpoint /run/small/saved "
	h.login(ringrun + "./reader -epochs 1 data/rows").ends(0)
	h.run("cat /dev/zero >/run/small/other || truncate -s -4096 /run/small/other") // the lock needs one page

	h.login(ringrun+"./reader -epochs 2 data/rows").ends(1, "no space left.* steps 9 to 16 are lost, unless you make room and move")
	h.login(ringrun + "-detach ./reader -epochs 9999 data/rows").ends(0)
	await(t, func() string { return h.run("ringrun logs") }, "in batch 2")
	h.login("ringrun stop").ends(1, `steps 9 to \d+ are lost`)

	h.run("rm /run/small/other && mv .local/state/ringrun/rescued/*16.ckpt /run/small/saved")
	h.login(ringrun+"./reader -epochs 3 data/rows").ends(0, "from step 16")
}
