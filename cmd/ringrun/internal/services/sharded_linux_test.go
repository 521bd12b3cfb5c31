package services

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
)

// These tests run the example of docs/pytorch/sharding.md, and compare its weights with those of one plain process.

// newShardedFarm gives all hosts the example and a current torch.
func newShardedFarm(t *testing.T) rangeFarm {
	c := newCluster(t)
	environment := os.Getenv("TEST_TRANSFORMERS")
	if environment == "" {
		t.Skip("TEST_TRANSFORMERS names no virtual environment with torch 2")
	}
	oneFineTune.Lock()
	t.Cleanup(oneFineTune.Unlock)

	f := newRangeFarm(c)
	for _, h := range append([]*host{f.laptop}, f.servers...) {
		h.mountEnvironment(environment)
		h.put("project/sharded.py", readFile(t, "../../../../docs/examples/pytorch/sharded.py"))
		h.put("project/unsharded.py", readFile(t, "testdata/unsharded.py"))
	}
	return f
}

// shardedCommands returns the command of the example, and the one that checks its result.
func (f rangeFarm) shardedCommands(width, layers, steps int) (train, compare string) {
	const python = "/run/env/bin/python"
	train = fmt.Sprintf("%s sharded.py %s --width %d --layers %d --steps %d --save-every 2", python, f.path("saved"), width, layers, steps)
	compare = fmt.Sprintf("%s project/unsharded.py %s %d %d %d", python, f.path("saved"), width, layers, steps)
	return train, compare
}

func TestShardedLosesEachHost(t *testing.T) {
	notShort(t)
	for lost, name := range []string{"a", "b", "c"} {
		t.Run(name, func(t *testing.T) {
			f := newShardedFarm(t)
			train, compare := f.shardedCommands(32, 2, 60)

			var nodes []*process
			for _, h := range f.servers {
				nodes = append(nodes, h.login("cd project && ringrun -secret-file ../secret -silence 15s --nnodes 2:3 --max-restarts 1 "+
					"--rdzv-endpoint a --rdzv-conf last_call_timeout=5 "+train))
			}
			await(t, nodes[0].output, "step 5 with 3 ranks")
			f.servers[lost].losePower()

			output := nodes[(lost+1)%3].ends(0) + nodes[(lost+2)%3].ends(0)
			expect(t, output, "step 60 with 2 ranks")
			expectNo(t, output, "step 1 with 2 ranks")
			t.Log(f.laptop.run(compare))
		})
	}
}

// hostMemory is less than the 2,150 MB of weights, gradients and moments that the example has by default.
const hostMemory = 1900e6

// allocator makes glibc return the memory of the layers that FSDP2 has gathered and freed.
const allocator = "MALLOC_MMAP_THRESHOLD_=131072"

func TestShardedModelKillsOneProcess(t *testing.T) {
	notShort(t)
	f := newShardedFarm(t)
	_, alone := f.shardedCommands(1024, 128, 1)
	f.a.limitMemory(hostMemory)
	f.laptop.login("ssh a '"+allocator+" "+alone+"; echo status $?'").ends(0, "status 137")
}

func TestShardedExceedsEachHost(t *testing.T) {
	notShort(t)
	f := newShardedFarm(t)
	train, compare := f.shardedCommands(1024, 128, 4)
	for _, h := range f.servers {
		h.limitMemory(hostMemory)
	}

	run := f.laptop.login("cd project && ringrun -env OMP_NUM_THREADS -env " + allocator + " -silence 20s " +
		"-H a,b,c --nnodes 2:3 --max-restarts 1 " + train)
	await(t, run.output, "step 1 with 3 ranks")
	await(t, run.output, "step 3 with 3 ranks")
	f.a.losePower()
	await(t, run.output, "step 3 with 2 ranks")
	run.ends(0, "saved step 4")
	t.Log(f.laptop.run(compare))
}

// limitMemory puts the host's sshd, and so all later logins, into a control group with so many bytes and no swap.
func (h *host) limitMemory(bytes int64) {
	h.t.Helper()
	parent := "/sys/fs/cgroup"
	limitFile, swapFile := "memory.max", "memory.swap.max"
	if own := regexp.MustCompile(`:memory:(.*)`).FindStringSubmatch(readFile(h.t, "/proc/self/cgroup")); own != nil {
		parent += "/memory" + own[1]
		limitFile, swapFile = "memory.limit_in_bytes", "memory.swappiness"
	}

	group := filepath.Join(parent, filepath.Base(h.dir)+"-"+h.name)
	check(h.t, os.Mkdir(group, 0o755))
	h.t.Cleanup(func() {
		h.halt()
		await(h.t, func() string { return fmt.Sprint(syscall.Rmdir(group)) }, "<nil>")
	})
	h.root(fmt.Sprintf("cd %s && echo %d >%s && echo 0 >%s && pgrep -ox sshd >cgroup.procs", group, bytes, limitFile, swapFile))
}
