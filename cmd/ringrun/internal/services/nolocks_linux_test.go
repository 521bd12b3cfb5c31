package services

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/filelock/nolocks"
)

// TestWithoutFlock packs a project, watches its run, stops it and resumes it, where no process of any host has flock.
func TestWithoutFlock(t *testing.T) {
	c := newMergeCluster(t)
	nolocks.Imitate(t, syscall.ENOLCK, func() { packStopAndResume(t, newFarm(c)) })
}

func packStopAndResume(t *testing.T, f *farm) {
	a, b := f.servers[0], f.servers[1]
	a.put("project/data.csv", "1,2\n")
	a.put("project/train.py", fmt.Sprintf("import os\nprint(open('data.csv').read(), flush=True)\nos.execv(%q, ['adder', %q, '60'])\n",
		binDir+"/adder", f.path("hold")))
	train := "cd project && ringrun -silence 4s -H a,b -checkpoint '~/saved' "

	first := a.login(train + "-checkpoint-every 2 python3 train.py")
	await(t, first.output, `^\[1\] 1,2$`)
	await(t, func() string { return b.run("ls saved 2>&1 || true") }, `\.ckpt$`)
	expect(t, a.run("ringrun status"), `^0 +p0-`, `^1 +p1-`)
	a.run("ringrun stop")
	first.wait()
	expectNo(t, first.output(), "cannot be recorded|no locks")

	a.run(train + "-detach python3 train.py")
	expect(t, a.run("ringrun status"), `^0 +p0-`, `^1 +p1-`)
	attached := f.ringrun(a, "attach")
	await(t, attached.notes, "the run goes on from step")
	f.release()
	attached.ends(0, rightResult)

	f.awaitNoProcess(a, b)
	a.login("ringrun status").ends(2, "no live run")
}
