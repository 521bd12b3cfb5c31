package services

import (
	"crypto/rand"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// A slurmCluster has a controller, at which jobs are submitted, and the nodes n1, n2, …. All share /home.
type slurmCluster struct {
	*host
	nodes []*host
}

// The nodes claim four processors, whatever this machine has.
const slurmConfig = `ClusterName=services
SlurmctldHost=login
SlurmUser=root
SlurmdSpoolDir=/run/spool
StateSaveLocation=/run/spool
MailProg=/bin/true
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SelectTypeParameters=CR_Core
SchedulerParameters=sched_interval=1,batch_sched_delay=0
AuthInfo=cred_expire=20
SlurmdParameters=config_overrides
SlurmdTimeout=%d
NodeName=n[1-%d] CPUs=4
PartitionName=main Default=YES Nodes=ALL
`

// The values of SlurmdTimeout, after which Slurm gives up a silent node.
const (
	quickTimeout   = 20
	defaultTimeout = 300
)

func newSlurm(t *testing.T, nodes, timeout int) *slurmCluster {
	t.Helper()
	c := newCluster(t)
	c.append("slurm.conf", fmt.Sprintf(slurmConfig, timeout, nodes))
	check(t, os.WriteFile(c.path("munge.key"), []byte(rand.Text()+rand.Text()), 0o600))

	s := &slurmCluster{host: c.add("login", "shared")}
	for i := range nodes {
		s.nodes = append(s.nodes, c.add(fmt.Sprint("n", i+1), "shared"))
	}

	munge := "mkdir /run/munge /run/spool && munged --force --log-file /run/munge/log --seed-file /run/munge/seed --key-file " + c.path("munge.key")
	s.root(munge + " && slurmctld")
	for _, node := range s.nodes {
		node.root(munge + " && slurmd")
	}
	await(t, func() string { return s.run("sinfo --noheader --format '%D %t' || true") }, fmt.Sprintf("^%d idle$", nodes))

	s.put("train.py", readFile(t, "testdata/train.py"))
	return s
}

type slurmJob struct {
	*slurmCluster
	id string
}

func (s *slurmCluster) submit(options, script string) slurmJob {
	s.t.Helper()
	j := slurmJob{s, s.run("sbatch --parsable --open-mode append " + options + " --wrap " + proc.Quote(script))}
	s.t.Cleanup(func() {
		if s.t.Failed() {
			s.t.Logf("the output of job %s:\n%s", j.id, j.output())
		}
	})
	return j
}

func (j slurmJob) output() string { return j.read("slurm-" + j.id + ".out") }

func (j slurmJob) state() string {
	return j.run("squeue --noheader --states all --format '%T %r' --jobs " + j.id)
}

// ends waits for the end of the job, checks its state and its output, and returns the output.
func (j slurmJob) ends(state string, patterns ...string) string {
	j.t.Helper()
	got := await(j.t, j.state, "^(COMPLETED|FAILED|CANCELLED|TIMEOUT|NODE_FAIL)")
	expect(j.t, got, "^"+state)
	expect(j.t, j.output(), patterns...)
	return j.output()
}

// The two ways to start a run in a batch script. With this -silence a busy machine loses no peer.
var recipes = map[string]string{
	"exec": "exec ringrun -silence 5s ",
	"srun": "srun --no-kill -K0 -W0 ringrun -silence 5s ",
}

func TestSlurmStartsAWorkerForEachTask(t *testing.T) {
	s := newSlurm(t, 2, defaultTimeout)
	for options, peers := range map[string]int{"--exclusive": 2, "-n3": 3, "--exclusive --ntasks-per-node 2": 4} {
		s.submit("-N2 "+options, recipes["exec"]+"trainer -steps 5").ends("COMPLETED", fmt.Sprintf("view 2: %d peers", peers))
	}
	s.submit("-N2 --exclusive", recipes["exec"]+"-n 5 trainer -steps 5").ends("COMPLETED", "view 2: 5 peers")
	s.submit("-N2 -n3", recipes["srun"]+"trainer -steps 5").ends("COMPLETED", "view 2: 3 peers")
	expectNo(t, s.run("ls -A"), `^\.ringrun`)
	s.login("salloc -N2 ringrun trainer -steps 5").ends(0, "view 2: 2 peers")
}

func TestSlurmUsesTheSharedDisk(t *testing.T) {
	s := newSlurm(t, 2, defaultTimeout)
	s.put("project/lib/settings.py", "")
	s.put("project/scripts/train.py", "import os, sys; sys.path.append(os.path.dirname(__file__) + '/../lib'); import settings\n"+s.read("train.py"))
	s.run("truncate -s 90M $(seq -f project/scripts/part%g 12)") // more than can be copied

	job := s.submit("-N2", "cd project/scripts; "+recipes["exec"]+"-checkpoint saved -checkpoint-every 1 python3 train.py 5")
	output := job.ends("COMPLETED", "n2 runs /home/ada/project/scripts/train.py", "n2 is done, among 2")
	expectNo(t, output, "(?i)copy|warn|bind|another host")
	expectNo(t, s.run("find .cache -size +1M; find . -name '.ringrun-probe*'"), ".")
}

// Nothing is copied from a read-only folder either. A folder that only the first node has is copied.
func TestSlurmOtherFolders(t *testing.T) {
	notShort(t)
	s := newSlurm(t, 2, defaultTimeout)
	s.run("mkdir fixed && cp train.py fixed && chmod a-w fixed")
	output := s.submit("-N2", recipes["exec"]+"python3 $HOME/fixed/train.py 1").ends("COMPLETED", "n2 runs /home/ada/fixed/train.py")
	expectNo(t, output, "copy")

	const moveToFirstNode = "mkdir /dev/shm/own && cp train.py $(which ringrun) /dev/shm/own && cd /dev/shm/own && PATH=$PWD:$PATH && "
	s.submit("-N2", moveToFirstNode+recipes["exec"]+"python3 train.py 1").ends("COMPLETED", "copying ringrun", "n2 is done, among 2")
}

// A job that is stopped early writes a checkpoint, does not release the jobs that depend on it, and resumes.
func TestSlurmUnfinishedRunIsNotCompleted(t *testing.T) {
	const program = "trainer -leave -steps 400 -pause $(cat pause)"
	const options = "-grace 50s -checkpoint saved "
	const alone = "RINGRUN_SECRET=" + secret + " RINGRUN_CHECKPOINT_DIR=saved MASTER_ADDR=n1 MASTER_PORT=7000 srun "

	for name, tt := range map[string]struct{ sbatch, script, stop string }{
		"signal to the script": {"", recipes["exec"] + options, "scancel --batch --signal TERM $job"},
		"signal to the steps":  {"", recipes["exec"] + options, "scancel --signal USR1 $job; scancel --signal TERM $job"},
		"time limit":           {"--time 3 --signal B:TERM@100", recipes["exec"] + options, "true"},
		"ringrun stop":         {"", recipes["exec"] + options, "srun --jobid $job --overlap -N1 -w n1 ringrun stop; true"},
		"signal to tasks":      {"", recipes["srun"] + options, "scancel --signal TERM $job"},
		"ringrun stop of srun": {"", recipes["srun"] + options, "srun --jobid $job --overlap -N1 -w n1 ringrun stop; true"},
		"without the launcher": {"", alone, "scancel --signal TERM $job"},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "signal to the script" {
				notShort(t)
			}
			s := newSlurm(t, 2, defaultTimeout)
			s.put("pause", "500ms")
			job := s.submit("-N2 --no-kill "+tt.sbatch, tt.script+program)
			dependent := s.submit("--dependency afterok:"+job.id, "true")

			await(t, job.output, "step 1$")
			s.run("job=" + job.id + "; " + tt.stop)
			job.ends("FAILED", `after step \d+`)
			await(t, dependent.state, "^PENDING DependencyNeverSatisfied")

			s.put("pause", "1ms")
			resumed := s.submit("-N2 --no-kill", tt.script+program).ends("COMPLETED", "step 391$")
			expectNo(t, resumed, "step 1$|(?i)warn")
		})
	}
}

// The others make all steps, and end the job only after the last of them has exited.
func TestSlurmFirstNodeLosesPower(t *testing.T) {
	for name, tt := range map[string]struct {
		recipe  string
		timeout int
	}{
		"exec":                 {"exec", quickTimeout},
		"srun":                 {"srun", quickTimeout},
		"before Slurm notices": {"exec", defaultTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "exec" {
				notShort(t)
			}
			s := newSlurm(t, 3, tt.timeout)
			s.run("touch hold-training hold-n3")
			job := s.submit("-N3 --no-kill", recipes[tt.recipe]+"python3 train.py 50")
			await(t, job.output, "epoch 0 among 3")

			s.nodes[0].losePower()
			await(t, job.output, "node n2: the first node of the job does not answer")
			s.run("rm hold-training")
			await(t, job.output, "n2 is done, among 2")
			await(t, func() string { return s.nodes[2].root("ps -eo args") }, "^sleep 1$") // n2 waits there

			s.run("rm hold-n3")
			released := time.Now()
			await(t, job.state, "^(COMPLETING|CANCELLED)")
			await(t, func() string { return s.run("sinfo --noheader --nodes n2,n3 --format '%D %t'") }, "^2 idle$")
			t.Logf("the nodes are free %v after the last worker", time.Since(released).Round(time.Second))

			expect(t, job.output(), "n3 has finished epoch 49", "n3 exits", "is done: 500 steps", `all steps are done\. .* is cancelled`)
			s.run("test -s m.pt")
		})
	}
}

func TestSlurmReplacesWorkersWithoutTheFirstNode(t *testing.T) {
	notShort(t)
	for name, recipe := range recipes {
		t.Run(name, func(t *testing.T) {
			s := newSlurm(t, 3, quickTimeout)
			s.run("touch hold")
			job := s.submit("-N3 --no-kill", fmt.Sprint(recipe, "adder hold ", farmEpochs))
			await(t, job.output, "among 3")

			s.nodes[0].losePower()
			await(t, job.output, "node n3: the first node of the job does not answer")
			await(t, job.output, "among 2")
			s.nodes[2].replacesWorker()
			await(t, job.output, `(?s)was started again by its agent.*line 1: step \d+ among 2`)

			s.run("rm hold")
			await(t, job.state, "^(COMPLETING|CANCELLED)")
			expect(t, job.output(), "(?s)("+rightResult+".*){2}", "all steps are done")
		})
	}
}

// One of two peers has no majority. It saves its state and frees its node.
func TestSlurmSurvivorCannotGoOn(t *testing.T) {
	notShort(t)
	for name, tt := range map[string]struct {
		recipe, sbatch string
		lost           int
		state, says    string
	}{
		"first node":         {"exec", "", 0, "COMPLETED", `(?s)is requeued.*goes on from step.*step 391`},
		"first node of srun": {"srun", "", 0, "COMPLETED", `(?s)is requeued.*goes on from step.*step 391`},
		"no requeue":         {"exec", "--no-requeue", 0, "CANCELLED", `the run is unfinished\. .* is cancelled`},
		"second node":        {"exec", "", 1, "FAILED", `so they are stopped`},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSlurm(t, 3, quickTimeout)
			s.put("pause", "500ms")
			job := s.submit("-N2 --no-kill "+tt.sbatch, recipes[tt.recipe]+"-checkpoint saved trainer -leave -steps 400 -pause $(cat pause)")
			await(t, job.output, "step 11$")

			s.nodes[tt.lost].losePower()
			s.put("pause", "1ms")
			job.ends(tt.state, tt.says)
			s.run("ls saved/*.ckpt")
		})
	}
}

// The first node is lost while the founder still loads, so the others have no run to join.
func TestSlurmFirstNodeIsLostAtTheStart(t *testing.T) {
	notShort(t)
	for name, recipe := range recipes {
		t.Run(name, func(t *testing.T) {
			s := newSlurm(t, 3, quickTimeout)
			s.put("slow.py", "import socket, time\nif socket.gethostname() == 'n1': print('loads'); time.sleep(600)\n"+s.read("train.py"))
			job := s.submit("-N2 --no-kill", recipe+"python3 slow.py 1")
			await(t, job.output, "loads")

			s.nodes[0].losePower()
			job.ends("COMPLETED", "n2 is done, among 2", "n3 is done, among 2")
		})
	}
}

// A node that was only cut off for a while costs the job nothing.
func TestSlurmNodeComesBack(t *testing.T) {
	notShort(t)
	for name, recipe := range recipes {
		t.Run(name, func(t *testing.T) {
			s := newSlurm(t, 3, defaultTimeout)
			s.run("touch hold-training")
			job := s.submit("-N3 --no-kill", recipe+"-lease 2m python3 train.py 50")
			await(t, job.output, "epoch 0 among 3")

			s.nodes[0].cutOff()
			await(t, job.output, "the first node of the job does not answer")
			s.nodes[0].reconnect()
			await(t, job.output, "(?s)the first node answers again.*n2 has finished epoch \\d+ among 3")
			s.run("rm hold-training")
			job.ends("COMPLETED", "n1 is done, among 3", "n3 is done, among 3")
		})
	}
}

func TestSlurmOtherNodeLosesPower(t *testing.T) {
	notShort(t)
	s := newSlurm(t, 3, quickTimeout)
	s.run("touch hold-training")
	job := s.submit("-N3 --no-kill", recipes["exec"]+"python3 train.py 50")
	await(t, job.output, "epoch 0 among 3")

	s.nodes[1].losePower()
	s.run("rm hold-training")
	job.ends("COMPLETED", "n3 has finished epoch 49 among 2")
}

func TestSlurmRunsAScriptForTorchrun(t *testing.T) {
	notShort(t)
	s := newSlurm(t, 2, defaultTimeout)
	s.put("ddp.py", readFile(t, "../../testdata/ddp.py"))
	for _, recipe := range recipes {
		s.submit("-N2", recipe+"python3 ddp.py ddp.py").ends("COMPLETED", "2 ranks have learned the same")
	}
}

// Fixed ranks cannot go on without the first node, although they are a majority.
func TestSlurmRequeuesFixedRanks(t *testing.T) {
	notShort(t)
	s := newSlurm(t, 4, quickTimeout)
	s.put("ddp.py", readFile(t, "../../testdata/ddp.py"))
	job := s.submit("-N3 --no-kill", recipes["exec"]+"python3 ddp.py enough")
	await(t, job.output, "rank 0 is process")

	s.nodes[0].losePower()
	await(t, job.output, "is requeued")
	s.run("touch enough")
	job.ends("COMPLETED", "3 ranks have learned the same")
}
