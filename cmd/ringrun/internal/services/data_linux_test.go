package services

import (
	"path/filepath"
	"testing"
)

// putReader gives a host a project with the program reader and its data.
func putReader(t *testing.T, h *host) {
	t.Helper()
	h.put("project/data/rows", "launcher")
	check(t, goBuild("CGO_ENABLED=0", filepath.Join(h.disk, "ada", "project"), "-ldflags=-s -w", "./testdata/reader"))
}

func TestSSHCopiesTheDataOfALoop(t *testing.T) {
	laptop, server := newSSHHosts(t)
	putReader(t, laptop)
	laptop.put("project/.env", "a password")
	laptop.put("project/main.go", "package main")
	laptop.run("cd project && truncate -s 200M large && umask 077 && echo " + secret + " >secret")

	const ringrun = "cd project && ringrun -silence 10s -secret-file secret "
	laptop.login(ringrun+"-H localhost:2,server:2 ./reader data/rows").ends(0, "server reads launcher", "but not of large", ": 4 peers")
	expectNo(t, server.run("find . -name rows -o -name '*.tar'"), ".")
	expectNo(t, laptop.login(ringrun+"-H server ./reader .env").ends(1, "no such file"), "a password")

	// A log, or a folder that only has the same name, hides nothing.
	const onServer = ringrun + "-H server ./reader "
	laptop.put("project/nohup.out", "of an earlier run")
	server.put("nohup.out", "")
	server.put("data/photo", "")
	laptop.login(onServer+"data/rows").ends(0, "server reads launcher", `written on another host, in server:\S+: model`)

	// Data that the user has put on the host is used, and is not sent.
	laptop.run("cd project && rm -f nohup.out large model")
	server.run("rm -r nohup.out data")
	server.put("other", "only there")
	laptop.login(onServer+"other").ends(0, "server reads only there", "own directory /home/ada, with the launcher's data/rows")
	server.put("data/rows", "home")
	laptop.login(onServer+"data/rows").ends(1, `other data than the launcher, in /home/ada \(changed: data/rows\)`)
	laptop.login(onServer+"-own data/rows").ends(0, "server reads home")
	laptop.login(ringrun+"-own-files 'data/*.csv,data/rows' -H server ./reader data/rows").ends(0, "server reads home")
	server.put("project/data/rows", "launcher")
	laptop.login(onServer+"data/rows").ends(0, "in server:/home/ada/project: model")
}

// TestSSHFirstStart has a host with another account name, on which the user has put only the large data.
func TestSSHFirstStart(t *testing.T) {
	laptop, server := connectBySSH(newMergeCluster(t))
	asOtherUser(laptop, server)
	putReader(t, laptop)
	for _, h := range []*host{laptop, server} {
		h.run("mkdir -p project/data && truncate -s 200M project/data/images.bin")
	}

	const train = "cd project && ringrun -silence 10s -H localhost,server -checkpoint ~/saved -output ~/logs ./reader -epochs "
	laptop.login(train+"1 data/rows").ends(0, "server reads launcher", ": 2 peers",
		"own directory /home/lovelace/project, with the launcher's data/rows", "-checkpoint /home/ada/saved is /home/lovelace/saved")
	server.run("test -n \"$(ls saved)\" && test -n \"$(ls logs)\"")

	// The server resumes from its own checkpoint.
	laptop.run("rm -r saved")
	laptop.login(train+"2 data/rows").ends(0, "server reads launcher", "from step 8")

	// A file that the server has got follows the launcher's, and does not stay. The model comes home.
	laptop.put("project/data/rows", "corrected")
	earlier := laptop.read("project/model")
	laptop.login("cd project && ringrun -H server ./reader data/rows").ends(0, "server reads corrected", "fetched from host server .*: model")
	expectNo(t, server.run("find . -name rows -o -name '*.tar'"), ".")
	if got := laptop.read("project/model"); got != server.read("project/model") || got == earlier {
		t.Errorf("the project has the model %s", got)
	}
	laptop.run("grep -qFx '" + earlier + "' project/model.~*~")

	// With older data on the server, no host trains.
	server.put("project/data/rows", "launcher!")
	expectNo(t, laptop.login("cd project && ringrun -H localhost,server ./reader data/rows").ends(1, "changed: data/rows"), "in batch")
}

// asOtherUser gives the user another account name on the server.
func asOtherUser(laptop, server *host) {
	server.renameUser()
	laptop.run("printf 'Host server\\nUser lovelace\\n' >>.ssh/config")
}

// The run itself creates the project's directory on the server, for its checkpoints.
func TestSSHCheckpointsAreNotData(t *testing.T) {
	for _, account := range []string{"ada", "lovelace"} {
		t.Run(account, func(t *testing.T) {
			laptop, server := newSSHHosts(t)
			if account != "ada" {
				asOtherUser(laptop, server)
			}
			putReader(t, laptop)

			const train = "cd project && ringrun -H server -checkpoint ~/project/runs/saved ./reader -epochs "
			laptop.login(train+"1 data/rows").ends(0, "start in a copy")
			laptop.login(train+"2 data/rows").ends(0, "start in a copy", "server reads launcher", "from step 8")
			expect(t, server.run("ls project"), "^runs$")
		})
	}
}

func TestSSHScriptOfAnotherAccount(t *testing.T) {
	laptop, server := newSSHHosts(t)
	asOtherUser(laptop, server)
	laptop.put("project/data/labels", "")
	for _, h := range []*host{laptop, server} {
		h.run("mkdir -p project/data && truncate -s 200M project/data/images.bin")
	}

	const train = "cd project && ringrun -H server -checkpoint saved python3 train.py "
	laptop.login(train+"1").ends(0, `runs /home/lovelace/\.project\.ringrun/train\.py .* reads \['data/images.bin', 'data/labels'\]`)
	server.put("project/train.py", laptop.read("project/train.py"))
	laptop.login(train+"2").ends(0, "runs /home/lovelace/project/train.py", "goes on from step 10", "in server:/home/lovelace/project: m.pt")
}

func TestSSHHomeIsReadOnly(t *testing.T) {
	laptop, server := newSSHHosts(t)
	putReader(t, laptop)
	server.root("mkdir -m 1777 /run/scratch && mount --bind /home /home && mount -o remount,ro,bind /home")

	const ringrun = "cd project && ringrun -H server -checkpoint saved "
	laptop.login(ringrun+"./reader data/rows").ends(1, "-cache DIR")

	const withCache = ringrun + "-cache /run/scratch/cache "
	laptop.login(withCache+"./reader -epochs 1 data/rows").ends(0, "server reads launcher", "in server:/run/scratch/cache/\\S+: model")
	laptop.login(withCache+"./reader -epochs 2 data/rows").ends(0, "from step 8")
	laptop.login(withCache+"-checkpoint-anew python3 train.py 1").ends(0, "server is done")

	// The libraries of a worker still look for their files in the home folder.
	laptop.login(withCache+`sh -c 'echo "[$XDG_CACHE_HOME$XDG_STATE_HOME]"'`).ends(0, `\[0\] \[\]`)
}

// The server's project belongs to root, as a shared data set does.
func TestSSHProjectIsReadOnly(t *testing.T) {
	laptop, server := newSSHHosts(t)
	putReader(t, laptop)
	for _, h := range []*host{laptop, server} {
		h.run("mkdir -p project/data && truncate -s 200M project/data/images.bin")
	}
	server.root("chown -R root: /home/ada/project")

	laptop.login("cd project && ringrun -H server -checkpoint saved ./reader data/rows").ends(0, "server reads launcher", `in server:/home/ada/\.project\.ringrun: model`)
	expect(t, server.run("ls .project.ringrun"), `\Amodel\nsaved\s*\z`)
}

func TestSSHProjectsKeepTheirCheckpoints(t *testing.T) {
	notShort(t)
	laptop, server := newSSHHosts(t)
	putReader(t, laptop)
	laptop.run("cp -r project second")
	server.put("data/rows", "launcher")

	const train = " && ringrun -H server -checkpoint saved ./reader -epochs "
	laptop.login("cd project"+train+"1 data/rows").ends(0, "-checkpoint saved is /home/ada/saved,")
	output := laptop.login("cd second"+train+"2 data/rows").ends(0, "belongs to /home/ada/project/saved")
	expectNo(t, output, "from step")
	laptop.login("cd project"+train+"3 data/rows").ends(0, "from step 8")
	laptop.login("cd second"+train+"3 data/rows").ends(0, "from step 16")
}

func TestSSHHostLacksData(t *testing.T) {
	notShort(t)
	laptop, server := newSSHHosts(t)
	putReader(t, laptop)

	const ringrun = "ringrun -silence 10s -H localhost:2,server:2 "
	stops := func(command, reason string) {
		t.Helper()
		output := laptop.login(command).ends(1, "rows: no such file", "not copied to host server, because "+reason+".* put them at the same paths")
		expectNo(t, output, "written.*model")
	}
	stops("cd project && HOME=$PWD "+ringrun+"./reader data/rows", "it is a home directory")
	stops("cd project/data && "+ringrun+"../reader rows", "the program is outside")
	stops("cd project && ringrun -secure 3 -H server:3 ./reader data/rows", "with -secure")

	laptop.run("cd project && truncate -s 92M $(seq 11)")
	stops("cd project && "+ringrun+"./reader data/rows", "it holds .*, and the limit")
	laptop.run("cd project && rm $(seq 11)")
	server.put("data/rows", "launcher")
	laptop.login("cd project && "+ringrun+"./reader data/rows").ends(0, ": 4 peers")

	// The server has other files of the same type in that folder.
	server.put("project/data/other", "")
	laptop.run("cd project && cp data/rows data/more")
	for _, early := range []string{"", "-early "} {
		output := laptop.login("cd project && "+ringrun+"./reader "+early+"$PWD/data/rows").ends(1, "rows: no such file", "has got no data of .* because it has other data")
		expectNo(t, output, "written.*model")
	}
	expectNo(t, server.run("find . -name 'folder.tar*'"), ".")
}

// TestAttachedLauncherSuppliesData adds a host after the only host with the original data is lost.
func TestAttachedLauncherSuppliesData(t *testing.T) {
	notShort(t)
	f := newFarm(newCluster(t))
	a := f.servers[0]
	putReader(t, f.laptop)
	f.laptop.login("cd project && ringrun -detach -silence 10s -H a ./reader -epochs 100000 data/rows").ends(0)
	f.laptop.losePower()

	l := f.ringrun(a, "attach -hosts-from 'echo a; echo b'")
	await(t, l.output, "b reads launcher")
	await(t, func() string { return a.run("ringrun status") }, "to see the loss")
}
