package services

import "testing"

const secret = "00112233445566778899aabbccddeeff"

// Under another launcher a script trains with the others, or says that the secret is missing.
func TestOtherLaunchers(t *testing.T) {
	notShort(t)
	for name, launcher := range map[string]string{
		"mpirun":   "MASTER_ADDR=127.0.0.1 MASTER_PORT=7000 mpirun.openmpi --oversubscribe -n 2 python3",
		"torchrun": "python3 -m torch.distributed.run --redirects 1 --tee 1 --log_dir logs --nproc_per_node 2",
	} {
		t.Run(name, func(t *testing.T) {
			h := newCluster(t).add("a", "a")
			h.put("train.py", readFile(t, "testdata/train.py"))
			h.run("ringrun module >ringrun.py")

			h.login(launcher+" train.py 1").ends(1, "RINGRUN_SECRET is not set")
			h.run("test ! -e m.pt")
			h.login("RINGRUN_JOIN_WAIT=2m RINGRUN_SECRET="+secret+" "+launcher+" train.py 1").ends(0, "(?s)done, among 2.*done, among 2")
		})
	}
}

// Each host has a launcher of its own, with the options of torchrun.
func TestEndpointOnAnotherHost(t *testing.T) {
	notShort(t)
	c := newCluster(t)
	var nodes []*process
	for _, h := range []*host{c.add("b", "b"), c.add("a", "a")} {
		h.put("ddp.py", readFile(t, "../../testdata/ddp.py"))
		nodes = append(nodes, h.login("RINGRUN_SECRET="+secret+" ringrun --nnodes 2 --rdzv-endpoint a:29400 ddp.py ddp.py"))
	}
	for _, node := range nodes {
		node.ends(0, "2 ranks have learned the same")
	}
}

func TestPromtoolAcceptsTheMetrics(t *testing.T) {
	notShort(t)
	h := newCluster(t).add("a", "a")
	run := h.login("ringrun -n 2 -metrics 9500 trainer -data 100000")

	const fetch = `python3 -c 'from urllib.request import urlopen; print(urlopen("http://127.0.0.1:9500/metrics").read().decode())'`
	await(t, run.output, "view 2: 2 peers")
	await(t, func() string { return h.run(fetch + " | tee metrics") }, `^ringrun_step [1-9]`)
	h.root("promtool check metrics <" + home + "/metrics")
}
