//go:build unix

package web

import (
	"io/fs"
	"net"
	"syscall"
	"testing"
	"testing/fstest"
)

func TestNeedsToken(t *testing.T) {
	for _, tt := range []struct {
		when, ip             string
		shared, needs, warns bool
	}{
		{when: "auto", ip: "127.0.0.1"},
		{when: "auto", ip: "::1", shared: true, needs: true},
		{when: "auto", ip: "0.0.0.0", needs: true},
		{when: "always", ip: "127.0.0.1", needs: true},
		{when: "never", ip: "127.0.0.1", shared: true},
		{when: "never", ip: "0.0.0.0", warns: true},
	} {
		needs, warning := needsToken(tt.when, &net.TCPAddr{IP: net.ParseIP(tt.ip)}, func() bool { return tt.shared })
		if needs != tt.needs || (warning != "") != tt.warns {
			t.Errorf("%+v: got %v, %q", tt, needs, warning)
		}
	}
}

func TestOtherUsers(t *testing.T) {
	folder := func(uid uint32) *fstest.MapFile {
		return &fstest.MapFile{Mode: fs.ModeDir, Sys: &syscall.Stat_t{Uid: uid}}
	}
	const accounts = `root:x:0:0::/root:/bin/bash
postgres:x:105:105::/var/lib/postgresql:/bin/bash
nobody:x:65534:65534::/nonexistent:/bin/sh
builder:x:30001:30000::/var/empty:/sbin/nologin
alice:x:1000:1000::/nfs/alice:/bin/bash
`
	alone := func() fstest.MapFS {
		return fstest.MapFS{
			"etc/passwd": {Data: []byte(accounts)}, "nfs/alice": folder(1000), "home/lost+found": folder(0),
			"proc/1": folder(0), "proc/20": folder(1000), "proc/21": folder(62000),
		}
	}
	if hasOtherUsers(alone(), 1000, "/nfs/alice") {
		t.Error("services count as other users")
	}
	for name, sign := range map[string]*fstest.MapFile{
		"etc/passwd": {Data: []byte(accounts + "bob:x:1001:1001::/home/bob:/bin/zsh\n")},
		"nfs/bob":    folder(1001), "home/bob": folder(1001), "Users/bob": folder(1001), "proc/22": folder(250000),
	} {
		root := alone()
		if root[name] = sign; !hasOtherUsers(root, 1000, "/nfs/alice") {
			t.Errorf("the other user in %s is not noticed", name)
		}
	}
}
