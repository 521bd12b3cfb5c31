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
	expectNo(t, server.run("ls -A .local/state/ringrun/scripts/project-*/"), `\.env|main\.go|large|secret|reader`)

	// A folder that only has the same name hides nothing.
	const onServer = ringrun + "-H server ./reader "
	server.put("data/photo", "")
	laptop.login(onServer+"data/rows").ends(0, "server reads launcher", "own /home/ada/data has none", `written on another host, in server:\S+: model`)

	// Data that the user has put on the host is used, and none is sent.
	server.run("rm -r .cache/ringrun/*/folder.tar")
	server.put("other", "only there")
	laptop.login(onServer+"other").ends(0, "server reads only there", "start in that host's own directory /home/ada\n")
	server.put("data/rows", "home")
	laptop.login(onServer+"data/rows").ends(0, "server reads home", `differ from the launcher's \(changed: data/rows`, "in server:/home/ada: model")
	expectNo(t, laptop.login(onServer+"-own data/rows").ends(0, "server reads home"), "differ")
	server.put("project/data/rows", "launcher")
	laptop.run("cd project && rm large model")
	expectNo(t, laptop.login(onServer+"data/rows").ends(0, "in server:/home/ada/project: model"), "differ")
	expectNo(t, server.run("find . -name 'folder.tar*' -o -type l"), ".")
}

func TestSSHProjectsKeepTheirCheckpoints(t *testing.T) {
	notShort(t)
	laptop, server := newSSHHosts(t)
	putReader(t, laptop)
	laptop.run("cp -r project second")
	server.put("data/rows", "launcher")

	const train = " && ringrun -H server -checkpoint saved ./reader -epochs "
	laptop.login("cd project"+train+"1 data/rows").ends(0, "-checkpoint saved is /home/ada/saved,")
	output := laptop.login("cd second"+train+"2 data/rows").ends(0, "belongs to /home/ada/project/saved", "share /home/ada with earlier runs")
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

	// This program could have a named set.
	laptop.login("cd project && cp "+binDir+"/trainer . && ringrun -H server ./trainer -steps 5").ends(0, "workers start in /home/ada there")

	laptop.run("cd project && truncate -s 90M $(seq 11)")
	stops("cd project && "+ringrun+"./reader data/rows", "it could not be packed")
	server.put("data/rows", "launcher")
	laptop.login("cd project && "+ringrun+"./reader data/rows").ends(0, ": 4 peers")

	server.put("project/data/other", "")
	stops("cd project && "+ringrun+"./reader data/rows", "that host has its own")
	stops("cd project && "+ringrun+"./reader -early data/rows", "that host has its own")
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
