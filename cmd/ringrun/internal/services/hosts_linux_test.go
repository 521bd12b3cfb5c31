package services

import (
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestRunOutlivesItsLauncher is the short form of the tests in this file: the launcher's host loses power, a worker is
// killed, and another host attaches.
func TestRunOutlivesItsLauncher(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	if _, err := os.Stat("/usr/sbin/sshd"); err != nil || os.Getuid() != 0 {
		t.Skip("needs root and sshd")
	}
	f := newFarm(startCluster(t))
	f.train(f.laptop, "-H a,b,c")
	f.awaitGroup(f.servers...)

	f.laptop.losePower()
	f.servers[1].replacesWorker()
	f.awaitGroup(f.servers...)

	c := f.servers[2]
	attached := f.ringrun(c, "attach")
	await(t, attached.notes, "worker 1 was started again by the agent on host b")
	f.release()
	attached.ends(0, `fetched from host a into /home/ada: .*model`)
	expect(t, c.read("model"), rightResult)
	f.checkResult(c, f.servers...)
	f.awaitNoProcess(f.servers...)
}

func TestEachHostLosesPower(t *testing.T) {
	for i, name := range []string{"a", "b", "c"} {
		t.Run(name, func(t *testing.T) {
			f := newFarm(newCluster(t))
			l := f.train(f.servers[0], "-H a,b,c")
			f.awaitGroup(f.servers...)

			others := f.without(f.servers[i])
			f.servers[i].losePower()
			f.awaitGroup(others...)
			f.release()
			f.awaitNoProcess(others...)

			if i == 0 {
				l = f.ringrun(others[1], "attach")
			}
			l.ends(0, rightResult)
			f.checkResult(l.host, others...)
			f.awaitNoProcess(others...)
		})
	}
}

func TestLaptopIsAway(t *testing.T) {
	for _, how := range []string{"without network", "asleep", "until after the end"} {
		t.Run(how, func(t *testing.T) {
			f := newFarm(newCluster(t))
			l := f.train(f.laptop, "-H a,b,c")
			f.awaitGroup(f.servers...)

			f.laptop.cutOff()
			left := time.Now()
			processes := strings.Join(strings.Fields(f.laptop.root("pgrep -u ada")), " ")
			if how == "asleep" {
				f.laptop.root("kill -STOP " + processes)
			} else {
				await(t, l.notes, "(?s)(lost the connection.*){3}")
			}
			f.servers[1].replacesWorker()
			f.awaitGroup(f.servers...)
			if ringtest.InTier(ringtest.Soak) {
				time.Sleep(time.Until(left.Add(5 * time.Minute)))
			}

			if how == "until after the end" {
				f.release()
				f.awaitNoProcess(f.servers...)
			}
			f.laptop.reconnect()
			if how == "asleep" {
				f.laptop.root("kill -CONT " + processes)
				check(t, l.cmd.Process.Signal(syscall.SIGCONT)) // nsenter stops with its child
			}
			await(t, l.notes, "worker 1 was started again by the agent on host b")
			if how != "until after the end" {
				f.release()
			}

			l.ends(0, "(?s)("+rightResult+".*){3}")
			f.checkResult(f.laptop, f.servers...)
			f.awaitNoProcess(append(f.servers, f.laptop)...)
		})
	}
}

// TestKilledLauncherEndsTheRun kills the launcher when the agents have got used to its silence.
func TestKilledLauncherEndsTheRun(t *testing.T) {
	f := newFarm(newCluster(t))
	l := f.train(f.laptop, "-H a,b,c")
	f.awaitGroup(f.servers...)

	l.signal("STOP")
	f.servers[1].replacesWorker()
	l.signal("KILL")
	check(t, l.cmd.Process.Signal(syscall.SIGCONT)) // nsenter stops with its child
	f.awaitNoProcess(append(f.servers, f.laptop)...)
	f.ringrun(f.laptop, "attach").ends(1, "its launcher was killed")
}

func TestMinorityGivesUp(t *testing.T) {
	f := newFarm(newCluster(t))
	l := f.train(f.laptop, "-give-up 15s -H a,b,c")
	f.awaitGroup(f.servers...)

	c := f.servers[2]
	c.cutOff()
	f.awaitNoProcess(c)
	c.reconnect()
	f.awaitGroup(f.servers...)

	// A launcher that reaches nobody gives up too, but does not end the run.
	f.laptop.cutOff()
	l.ends(1, `most peers for 15s \(-give-up\)`, "the outcome of the run is unknown")
	f.laptop.reconnect()
	f.awaitGroup(f.servers...)
	f.release()
	f.ringrun(f.laptop, "attach").ends(0)
	f.checkResult(f.laptop, f.servers...)
}

func TestSameCommandAgain(t *testing.T) {
	const options = "-checkpoint saved -checkpoint-every 1 -H a,b,c"
	for _, when := range []string{"after a reboot", "on another host", "after the end", "after a loss of all hosts"} {
		t.Run(when, func(t *testing.T) {
			f := newFarm(newCluster(t))
			a := f.servers[0]
			f.train(a, options)
			f.awaitGroup(f.servers...)
			others := f.without(a)
			a.losePower()
			f.awaitGroup(others...)

			var again launcher
			switch when {
			case "after a reboot":
				f.reboot(a)
				again = f.train(a, options)
				f.awaitGroup(f.servers...)
				f.release()
			case "on another host":
				again = f.train(f.laptop, options)
				await(t, again.notes, "it is still running")
				f.release()
			case "after the end":
				f.release()
				f.awaitNoProcess(others...)
				f.reboot(a)
				again = f.train(a, options)
			default:
				f.awaitGroup(others...)
				for _, h := range others {
					h.losePower()
				}
				for _, h := range f.servers {
					f.reboot(h)
				}
				again = f.train(a, options)
				await(t, again.notes, "goes on from step")
				f.release()
			}

			again.ends(0)
			f.checkResult(again.host, others...)
			if when != "after a loss of all hosts" {
				f.checkOneRun(again.host)
			}
			f.awaitNoProcess(others...)
		})
	}
}

// TestAttachWithTheSecret attaches from a host that has never heard of the run, and adds a host from there.
func TestAttachWithTheSecret(t *testing.T) {
	f := newFarm(newCluster(t))
	desk := f.add("desk", "desk")
	f.install(desk)
	for _, h := range []*host{f.laptop, desk} {
		h.run("umask 077 && echo " + secret + " >secret && echo " + strings.Repeat("5a", 32) + " >wrong")
		h.put("hosts", "a\nb\n")
	}
	f.train(f.laptop, "-secret-file secret -hosts-from 'cat hosts'")
	f.awaitGroup(f.servers[:2]...)
	f.laptop.losePower()

	f.ringrun(desk, "attach -H b").ends(2, "give its secret")
	f.ringrun(desk, "attach -H b -secret-file wrong").ends(1, "no run with this secret")
	l := f.ringrun(desk, "attach -H b -secret-file secret")
	desk.put("hosts", "a\nb\nc\n")
	f.awaitGroup(f.servers...)
	desk.put("hosts", "b\nc\n")
	f.awaitNoProcess(f.servers[0])

	f.release()
	l.ends(0, "fetched from host b .*model")
	f.checkResult(desk, f.servers[1:]...)
	f.awaitNoProcess(append(f.servers, desk)...)
	f.ringrun(f.servers[0], "attach").ends(0, rightResult)
}

func TestDetachGivesUpNothing(t *testing.T) {
	f := newFarm(newCluster(t))
	f.laptop.put("hosts", "a\nb\n")
	f.train(f.laptop, "-detach -hosts-from 'cat hosts'").ends(0)
	f.laptop.put("hosts", "a\nb\nc\n")
	f.awaitGroup(f.servers...)
	f.servers[0].replacesWorker()
	f.awaitGroup(f.servers...)

	f.release()
	f.awaitNoProcess(append(f.servers, f.laptop)...)
	f.checkResult(f.laptop, f.servers...)
	f.ringrun(f.laptop, "attach").ends(0, rightResult)
}

// TestScriptOutlivesItsLauncher has a worker replaced by its agent, and then a host added by another launcher.
func TestScriptOutlivesItsLauncher(t *testing.T) {
	notShort(t)
	f := newFarm(newCluster(t))
	a, b := f.servers[0], f.servers[1]
	f.laptop.put("project/train.py", strings.ReplaceAll(readFile(t, "testdata/train.py"), "~/hold-{name}", f.path("hold")))
	first := f.laptop.login("cd project && ringrun -env PATH,OMP_NUM_THREADS -hosts-from 'echo a; echo b' python3 train.py 60")
	await(t, first.output, "epoch 0 among 2")

	f.laptop.losePower()
	old := strings.TrimSpace(b.root("pgrep -o python3"))
	b.root("kill -KILL " + old)
	await(t, func() string { return b.root("pgrep -o python3 | grep -vx " + old + " || true") }, `\d`)

	l := f.ringrun(b, "attach -hosts-from 'echo a; echo b; echo c'")
	await(t, l.output, "among 3")
	f.release()
	l.ends(0, "started again by the agent on host b", "b is done, among 3", "c is done, among 3", `fetched from host [ab] .*m\.pt`)
	f.awaitNoProcess(a, b)
}

// TestFixedRanksLoseAHost checks that such a run still ends, although the launcher does not count the host as dead.
func TestFixedRanksLoseAHost(t *testing.T) {
	notShort(t)
	f := newFarm(newCluster(t))
	f.laptop.put("ddp.py", readFile(t, "../../testdata/ddp.py"))
	l := f.ringrun(f.laptop, "-env PATH,OMP_NUM_THREADS -H a,b python3 ddp.py enough")
	await(t, l.output, "rank 0 is process")

	f.servers[1].losePower()
	l.ends(1, "so all ranks end")
	f.awaitNoProcess(f.laptop, f.servers[0])
}
