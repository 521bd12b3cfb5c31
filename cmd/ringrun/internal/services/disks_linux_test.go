package services

import (
	"fmt"
	"strings"
	"testing"
)

// TestModelOutlivesItsHost loses the host that has saved the model, after a run without checkpoints.
//
// Promise: no single disk.
func TestModelOutlivesItsHost(t *testing.T) {
	for _, launcherIs := range []string{"on that host", "lost before"} {
		t.Run(launcherIs, func(t *testing.T) {
			f := newFarm(newCluster(t))
			a, c := f.servers[0], f.servers[2]
			if launcherIs == "on that host" {
				f.release()
				f.train(a, "-H a,b,c").ends(0, `a backup of the saved files is in [bc]:/home/ada/\S+/backup: .*model`)
			} else {
				f.train(f.laptop, "-H a,b,c")
				f.awaitGroup(f.servers...)
				f.laptop.losePower()
				f.release()
			}
			f.awaitNoProcess(f.servers...)
			expect(t, a.read("model"), rightResult)
			a.losePower()

			f.ringrun(c, "attach").ends(0, "fetched from host [bc] into /home/ada: model(,|$)")
			expect(t, c.read("model"), "^"+rightResult+"$")
		})
	}
}

func TestNoBackup(t *testing.T) {
	f := newFarm(newCluster(t))
	f.release()
	l := f.train(f.laptop, "-no-backup -H a,b")
	l.ends(0)
	expectNo(t, l.notes()+f.servers[1].run("find . -name model"), "backup")
}

// TestResumeWithoutADisk crashes a run whose directory only the launcher's host has, and loses that disk or
// another. The user then makes that directory on the remaining hosts, and resumes with a blank host as the founder.
//
// Promise: no single disk.
func TestResumeWithoutADisk(t *testing.T) {
	for i, name := range []string{"a", "b"} {
		t.Run(name, func(t *testing.T) {
			f := newFarm(newCluster(t))
			train := func(h *host, hosts string) *process {
				return h.login(fmt.Sprintf("mkdir -p project && cd project && "+
					"ringrun -silence 4s -checkpoint saved -checkpoint-every 1 -H %s adder %s %d", hosts, f.path("hold"), farmEpochs))
			}
			first := train(f.servers[0], "a,b,c")
			await(t, first.output, "(?s)on host b, -checkpoint saved is /home/ada/saved.*step 3 among")

			others := f.without(f.servers[i])
			for _, h := range others {
				await(t, func() string { return h.run("find . -name '*.ckpt'") }, `[3-9]\.ckpt`)
				h.run("mkdir -p project")
			}
			for _, h := range f.servers {
				h.losePower()
			}
			for _, h := range others {
				f.reboot(h)
			}

			f.release()
			hosts := strings.Join([]string{"laptop", others[0].name, others[1].name}, ",")
			train(f.laptop, hosts).ends(0, `goes on from step ([3-9]|\d\d)`, "on host c, .* an earlier run", rightResult)
		})
	}
}

// TestScriptSavesToTwoHosts checks that both hosts end up with equal files, whichever has written them.
//
// Promise: no single disk.
func TestScriptSavesToTwoHosts(t *testing.T) {
	notShort(t)
	f := newFarm(newCluster(t))
	f.laptop.put("project/train.py", readFile(t, "testdata/replica.py"))
	f.laptop.login("cd project && ringrun -silence 20s -min-n 2 -env PATH,OMP_NUM_THREADS -H a,b python3 train.py").ends(0, `a backup .*m\.pt`)

	const list = `find . -name '*.pt' -exec md5sum {} + | cut -c -32 | sort`
	onA, onB := f.servers[0].run(list), f.servers[1].run(list)
	if onA != onB || len(strings.Fields(onA)) != 2 {
		t.Errorf("the hosts have the files %q and %q, want two equal ones", onA, onB)
	}
}
