package services

import (
	"os"
	"regexp"
	"runtime"
	"testing"
)

// newSSHHosts returns a laptop, and a server to which ada can log in from there. Each has its own disk.
func newSSHHosts(t *testing.T) (laptop, server *host) {
	t.Helper()
	return connectBySSH(newCluster(t))
}

func connectBySSH(c *cluster) (laptop, server *host) {
	t := c.t
	t.Helper()
	laptop, server = c.add("laptop", "laptop"), c.add("server", "server")

	laptop.put(".ssh/config", "StrictHostKeyChecking accept-new\nLogLevel ERROR\n")
	laptop.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")
	server.put(".ssh/authorized_keys", laptop.read(".ssh/id_ed25519.pub"))

	server.root("mkdir /run/sshd && ssh-keygen -q -t ed25519 -N '' -f /run/key")
	sshd := server.serve("exec /usr/sbin/sshd -D -e -f /dev/null -h /run/key -o 'SetEnv OMP_NUM_THREADS=1 PATH=/usr/bin:/bin' -o PermitUserEnvironment=yes")
	await(t, sshd.output, "Server listening")

	laptop.put("project/train.py", readFile(t, "testdata/train.py"))
	return laptop, server
}

func TestSSHCopyFollowsTheProject(t *testing.T) {
	laptop, server := newSSHHosts(t)
	laptop.put("project/data/good", "")
	laptop.put("project/data/bad", "")
	laptop.put("project/.env", "a password")

	const train = "cd project && ringrun -silence 10s -H server,laptop python3 train.py 1"
	output := laptop.login(train).ends(0, `server runs .* reads \['data/bad', 'data/good'\]`, "server is done, among 2")

	// The line about the results has what scp needs.
	folder := regexp.MustCompile(`written on another host, in (server:\S+): m\.pt`).FindStringSubmatch(output)
	if folder == nil {
		t.Fatalf("no line says where the model is:\n%s", output)
	}
	laptop.run("scp -O " + folder[1] + "/m.pt .")
	laptop.run("cmp m.pt project/m.pt")
	expectNo(t, server.run("find . -name .env -o -name good -o -name train.py"), ".")

	laptop.run("rm project/data/bad")
	laptop.run(`sed -i 's|"m.pt"|"/home/ada/best.pt"|' project/train.py`)
	laptop.login(train).ends(0, `server runs .* reads \['data/good'\]`, "in server:/home/ada: best.pt")
}

func TestSSHHostHasItsOwnCheckout(t *testing.T) {
	laptop, server := newSSHHosts(t)
	for _, h := range []*host{laptop, server} {
		h.put("project/train.py", readFile(t, "testdata/train.py"))
		h.put("project/data/bad", "")
	}

	const train = "cd project && ringrun -H server -checkpoint saved python3 train.py "
	laptop.login(train+"1").ends(0, "server runs /home/ada/project/train.py", "in server:/home/ada/project: m.pt")

	laptop.run("mv project/data/bad project/data/good")
	laptop.login(train+"2").ends(1, `other data .* \(missing: data/good; only there: data/bad\)`)

	// A checkout with other settings supplies only the data.
	laptop.run("mv project/data/good project/data/bad")
	laptop.put("project/run.yaml", "new")
	server.put("project/run.yaml", "old")
	laptop.login(train+"2").ends(0, `reads \['data/bad'\]`, `start in a copy .* /home/ada/\.project\.ringrun`, "goes on from step 10")
	expect(t, server.read("project/run.yaml"), "old")

	// Otherwise the workers stay in the checkout, but import the launcher's code.
	server.run("rm project/run.yaml && echo 'print(\"old helper\")' >project/helper.py")
	laptop.put("project/helper.py", `print("new helper"); import train`)
	output := laptop.login("cd project && ringrun -H server python3 -m helper 1").ends(0, "new helper", "own directory /home/ada/project")
	expectNo(t, output, "old helper")
}

func TestSSHScriptWithItsOwnData(t *testing.T) {
	notShort(t)
	laptop, server := newSSHHosts(t)
	laptop.put("project/data/rows", "of the laptop")
	server.put("project/data/rows", "of the server")

	const script = `import ringrun, sys, torch
print("reads", open("data/rows").read())
model = torch.nn.Linear(1, 1)
replica = ringrun.Replica(model, torch.optim.SGD(model.parameters(), lr=0.1))
loader = torch.utils.data.DataLoader(torch.ones(8, 1), batch_size=4)
for x in replica.batches(loader, epochs=1, set=sys.argv[1] or None):
    if replica.backward(model(x).mean()):
        replica.step()
`
	laptop.put("project/train.py", script)
	const train = "cd project && ringrun -H server python3 train.py "
	laptop.login(train+"''").ends(1, `other data than the launcher.* \(changed: data/rows\)`)
	laptop.login(train+"north").ends(0, "reads of the server")
	expectNo(t, server.run("grep -rl 'of the laptop' . || true"), ".")
}

func TestSSHFindsTheEnvironment(t *testing.T) {
	laptop, server := newSSHHosts(t)
	const makeEnvironment = "python3 -m venv --without-pip "
	laptop.run(makeEnvironment + "--system-site-packages env")

	// The user has another home folder on the server.
	server.put(".ssh/environment", "HOME=/home/ada/other\n")
	server.run("mkdir other")

	const byPath = "cd project && ringrun -H server:2 ~/env/bin/python train.py 1"
	output := laptop.login(byPath).ends(1, `host server: there is no /home/ada/env/bin/python and no ~/env/bin/python: each host needs`)
	expectNo(t, output, "(?s)there is no.*there is no")

	server.run(makeEnvironment + "other/env")
	output = laptop.login(byPath).ends(1, `host server: torch is not installed for /home/ada/other/env/bin/python: each host needs`)
	expectNo(t, output, "Traceback")

	server.run(makeEnvironment + "--system-site-packages other/env")
	laptop.login(". env/bin/activate && cd project && ringrun -H server python3 train.py 1").ends(0, "with /home/ada/other/env/bin/python3,")
}

// go install links against the C library where it finds a compiler. The server claims an older one.
func TestSSHHostWithAnotherLibc(t *testing.T) {
	notShort(t)
	laptop, server := newSSHHosts(t)
	linked := laptop.path("linked")
	check(t, goBuild("CGO_ENABLED=1", linked, "../..", "../../testdata/trainer"))
	ringrun := "PATH=" + binDir + ":/usr/bin:/bin " + linked + "/ringrun -H server "
	laptop.login(ringrun+linked+"/trainer -steps 5").ends(0, "step 1")

	server.run("rm -r .cache")
	server.root(`printf '#!/bin/sh\necho glibc 2.1\n' >/run/getconf && chmod +x /run/getconf && mount --bind /run/getconf /usr/bin/getconf`)
	laptop.login(ringrun+linked+"/trainer").ends(1, `host server cannot start \S+/trainer, which needs glibc 2\.\d+.* CGO_ENABLED=0`)
	laptop.login(ringrun+"trainer").ends(1, `host server cannot start this ringrun, which needs glibc .*ringrun-linux-`)
	expectNo(t, server.run("find .cache -type f"), ".")

	check(t, os.Link(binDir+"/ringrun", linked+"/ringrun-linux-"+runtime.GOARCH))
	laptop.login(ringrun+"trainer -steps 5").ends(0, "step 1")
	server.run("cmp .cache/ringrun/*/ringrun* " + binDir + "/ringrun")
}
