package services

import (
	"fmt"
	"os"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// A rangeFarm runs the program rank with -nnodes MIN:MAX.
type rangeFarm struct {
	*farm
	a, b, c *host
}

func newRangeFarm(c *cluster) rangeFarm {
	f := newFarm(c)
	check(c.t, os.Chmod(c.dir, 0o777)) // it is the shared folder
	for _, h := range append([]*host{f.laptop}, f.servers...) {
		h.run("umask 077 && echo 8f3a61c09be2d7451ac6f08e93b5d24c >secret")
	}
	return rangeFarm{f, f.servers[0], f.servers[1], f.servers[2]}
}

// launch starts a launcher. At the end of the test, none of its ranks must have seen a wrong rank or a second run.
func (f rangeFarm) launch(h *host, options string) launcher {
	l := f.ringrun(h, fmt.Sprintf("-silence 6s %s rank %s", options, f.dir))
	f.t.Cleanup(func() { expectNo(f.t, l.output(), "WRONG") })
	return l
}

// node starts one launcher of a run whose endpoint is on host a.
func (f rangeFarm) node(h *host, options string) launcher {
	return f.launch(h, "-secret-file secret --rdzv-endpoint a --rdzv-conf last_call_timeout=1 "+options)
}

// nodes starts a launcher on each server, and waits until they train.
func (f rangeFarm) nodes(options string) (a, b, c launcher) {
	a, b, c = f.node(f.a, options), f.node(f.b, options), f.node(f.c, options)
	f.awaitGroup(f.servers...)
	return a, b, c
}

// The host of the endpoint loses power. When its command starts again it joins the others, although it could train alone.
func TestRangeOutlivesItsEndpoint(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	if _, err := os.Stat("/usr/sbin/sshd"); err != nil || os.Getuid() != 0 {
		t.Skip("needs root and sshd")
	}
	f := newRangeFarm(startCluster(t))
	const options = "--nnodes 1:3 --max-restarts 5"
	_, b, c := f.nodes(options)

	f.a.losePower()
	f.awaitGroup(f.b, f.c)

	f.reboot(f.a)
	a := f.node(f.a, options)
	f.awaitGroup(f.servers...)

	f.release()
	a.ends(0, "has continued without this host", "finished among 3")
	b.ends(0, `rank \d of 2, node \d of 2, restart [1-5] of 5, master 192.0.2.[34]`, "finished among 3")
	c.ends(0, "finished among 3")
	expectNo(t, a.output(), "rank 0 of 1")
}

func TestRangeWithLaunchers(t *testing.T) {
	notShort(t)
	for name, story := range map[string]func(f rangeFarm){
		"a host is cut off and returns": func(f rangeFarm) {
			a, b, c := f.nodes("--nnodes 1:3 --max-restarts 1")
			f.a.cutOff()
			f.awaitGroup(f.b, f.c)
			f.a.reconnect()
			f.awaitGroup(f.servers...)

			f.release()
			for _, l := range []launcher{a, b, c} {
				l.ends(0, "of 3, restart 1 of 1", "finished among 3")
			}
		},
		"neither half continues": func(f rangeFarm) {
			const options = "--nnodes 1:2 --max-restarts 3 --rdzv-conf join_timeout=15"
			both := []launcher{f.node(f.a, options), f.node(f.b, options)}
			f.awaitGroup(f.a, f.b)
			f.b.cutOff()
			for _, l := range both {
				l.ends(1, "no majority of the run's 2 hosts")
				expectNo(f.t, l.output(), "restart 1")
			}
		},
		"one of two continues when the other has rebooted": func(f rangeFarm) {
			const options = "--nnodes 1:2 --max-restarts 1"
			f.node(f.a, options)
			b := f.node(f.b, options)
			f.awaitGroup(f.a, f.b)
			f.a.losePower()
			await(f.t, b.output, "only if a majority")
			f.reboot(f.a)
			f.release()
			b.ends(0, "finished among 1")
		},
		"the preferred half continues": func(f rangeFarm) {
			const options = "--nnodes 1:2 --max-restarts 1 -on-partition prefer=b"
			f.node(f.a, options)
			b := f.node(f.b, options)
			f.awaitGroup(f.a, f.b)
			f.a.losePower()
			f.awaitGroup(f.b)
			f.release()
			b.ends(0, "finished among 1")
		},
		"launchers are killed and stopped": func(f rangeFarm) {
			a, b, c := f.nodes("--nnodes 1:3 --max-restarts 2")
			a.signal("KILL")
			f.awaitGroup(f.b, f.c)
			b.signal("TERM")
			b.ends(143)
			f.awaitGroup(f.c)

			late := f.launch(f.laptop, "-secret-file secret --rdzv-endpoint c --nnodes 1:3 --nproc-per-node 2")
			await(f.t, func() string { return f.c.read("progress") }, "among 3")
			f.release()
			c.ends(0, "host laptop has arrived")
			late.ends(0, "rank 2 of 3, node 1 of 2, restart 2")
			f.awaitNoProcess(f.servers...)
		},
		"hosts wait for room": func(f rangeFarm) {
			const options = "--nnodes 1:2 --max-restarts 1"
			a, b := f.node(f.a, options), f.node(f.b, options)
			f.awaitGroup(f.a, f.b)
			c := f.node(f.c, options)
			await(f.t, c.output, "has 2 hosts already")
			a.signal("TERM")
			f.awaitGroup(f.b, f.c)

			a.ends(143)
			a = f.node(f.a, options)
			await(f.t, a.output, "has 2 hosts already")
			f.release()
			b.ends(0)
			a.ends(0, "the run has finished")
		},
		"the restarts are used up": func(f rangeFarm) {
			a, b, c := f.nodes("--nnodes 2:3 --max-restarts 1")
			f.b.root("kill -KILL $(pgrep -x rank)")
			await(f.t, b.output, "restart 1 of 1")
			f.awaitGroup(f.servers...)
			f.c.cutOff()
			for _, l := range []launcher{a, b, c} {
				l.ends(1, "-max-restarts 1 allows no further restart")
			}
		},
		"too few hosts are left": func(f rangeFarm) {
			a, b, _ := f.nodes("--nnodes 3:4 --max-restarts 1 --rdzv-conf join_timeout=15")
			f.c.losePower()
			a.ends(1, "-nnodes 3:4 needs 3")
			b.ends(1, "-nnodes 3:4 needs 3")
		},
		"a host is lost while the script loads": func(f rangeFarm) {
			f.append("loading", "")
			var last launcher
			for _, h := range f.servers {
				last = f.node(h, "--nnodes 2:3 --max-restarts 1")
			}
			await(f.t, last.output, `rank \d of 3`)
			f.a.losePower()
			check(f.t, os.Remove(f.path("loading")))
			f.release()
			last.ends(0, "finished among 2")
		},
		"ringrun stop ends the run": func(f rangeFarm) {
			a, b, c := f.nodes("--nnodes 2:3 --max-restarts 3")
			f.b.login("ringrun stop")
			for _, l := range []launcher{a, b, c} {
				l.ends(1, "asked to stop")
			}
		},
		"launchers share a home folder": func(f rangeFarm) {
			const options = "--nnodes 2:3 --rdzv-endpoint a --rdzv-conf last_call_timeout=0"
			first := f.launch(f.a, options)
			f.launch(f.b, options).ends(1, "its secret is not known here")
			f.launch(f.a, "--nnodes 2:4 --rdzv-endpoint a").ends(1, "need the same secret, -nnodes")

			f.release()
			f.launch(f.a, options).ends(0, "finished among 2")
			first.ends(0)
		},
		"the program has nothing to train": func(f rangeFarm) {
			const command = "-secret-file secret --rdzv-endpoint a --nnodes 1:2 printenv WORLD_SIZE"
			for _, l := range []launcher{f.ringrun(f.a, command), f.ringrun(f.b, command)} {
				l.ends(0, `^(\[0\] )?2$`)
			}
		},
		"the program has no fixed ranks": func(f rangeFarm) {
			f.ringrun(f.a, "--nnodes 1:2 --max-restarts 3 --rdzv-conf last_call_timeout=0 trainer").ends(1, "can join and leave without a restart")
		},
	} {
		t.Run(name, func(t *testing.T) { story(newRangeFarm(newCluster(t))) })
	}
}

func TestRangeWithList(t *testing.T) {
	notShort(t)
	for name, story := range map[string]func(f rangeFarm){
		"the first host is lost and returns": func(f rangeFarm) {
			run := f.launch(f.laptop, "-H a,b,c --nnodes 2:3 --max-restarts 1")
			f.awaitGroup(f.servers...)
			f.a.losePower()
			f.awaitGroup(f.b, f.c)
			f.reboot(f.a)
			f.awaitGroup(f.servers...)
			f.release()
			run.ends(0, "rank 1 of 2, node 1 of 2, restart 1 of 1, master 192.0.2.3", "host a has arrived", "finished among 3")
		},
		"a host is lost while the script loads": func(f rangeFarm) {
			f.append("loading", "")
			run := f.launch(f.laptop, "-H a,b,c --nnodes 1:2 --max-restarts 1")
			await(f.t, run.output, "rank 0 of 2")
			f.b.losePower()
			check(f.t, os.Remove(f.path("loading")))
			f.awaitGroup(f.a, f.c)
			f.release()
			run.ends(0, "finished among 2")
		},
		"the list changes": func(f rangeFarm) {
			f.append("list", "a\nb\n")
			run := f.launch(f.laptop, "--nnodes 2:3 --rdzv-conf join_timeout=1 -hosts-from 'tail -2 "+f.path("list")+"'")
			f.awaitGroup(f.a, f.b)
			f.append("list", "c\n")
			f.awaitGroup(f.b, f.c)
			f.append("list", "\n")
			run.ends(1, "host a is no longer listed", "only 1 host after 1s")
		},
		"the launcher is cut off": func(f rangeFarm) {
			run := f.launch(f.c, "-H a,b,c --nnodes 1:2 --max-restarts 1 -give-up 5s")
			f.awaitGroup(f.a, f.b)
			f.c.cutOff()
			run.ends(1, "the old ones may still be training")
			f.awaitGroup(f.a, f.b)
		},
		"the restarts are used up": func(f rangeFarm) {
			f.launch(f.laptop, "-H a,nowhere --nnodes 2:3").ends(1, "needs 2 hosts: host nowhere")
			run := f.launch(f.laptop, "-H a,nowhere,b --nnodes 1:3")
			f.awaitGroup(f.a, f.b)
			f.b.losePower()
			run.ends(1, "start without that host", "-max-restarts 0 allows no further restart")
		},
	} {
		t.Run(name, func(t *testing.T) { story(newRangeFarm(newCluster(t))) })
	}
}
