//go:build unix

package web

import (
	"io/fs"
	"os"
	"path"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

// sharedMachine reports whether other people use this machine.
var sharedMachine = sync.OnceValue(func() bool {
	home, _ := os.UserHomeDir() // without one, the other signs remain
	return hasOtherUsers(os.DirFS("/"), os.Getuid(), home)
})

// hasOtherUsers reports whether a person other than user self has an account, a home folder or a process.
// No sign is enough alone: a cluster keeps its accounts in a directory service, mounts homes on demand, or hides
// processes. What cannot be read is no sign.
func hasOtherUsers(root fs.FS, self int, home string) bool {
	uids := loginAccounts(root)
	for _, dir := range []string{"home", "Users", path.Dir(strings.Trim(home, "/")), "proc"} {
		uids = append(uids, folderOwners(root, dir)...)
	}
	return slices.ContainsFunc(uids, func(uid int) bool { return uid != self && isPerson(uid) })
}

// loginAccounts returns the users in /etc/passwd that have a shell.
func loginAccounts(root fs.FS) (uids []int) {
	text, _ := fs.ReadFile(root, "etc/passwd")
	for line := range strings.Lines(string(text)) {
		f := strings.Split(strings.TrimSpace(line), ":") // name:password:uid:gid:comment:home:shell
		if len(f) != 7 || path.Base(f[6]) == "nologin" || path.Base(f[6]) == "false" {
			continue
		}
		if uid, err := strconv.Atoi(f[2]); err == nil {
			uids = append(uids, uid)
		}
	}
	return uids
}

// folderOwners returns the owners of the folders in dir.
func folderOwners(root fs.FS, dir string) (uids []int) {
	entries, _ := fs.ReadDir(root, dir)
	for _, e := range entries {
		if info, err := e.Info(); err == nil && info.IsDir() {
			if st, ok := info.Sys().(*syscall.Stat_t); ok {
				uids = append(uids, int(st.Uid))
			}
		}
	}
	return uids
}

// isPerson reports whether a user ID is not one of those that systems give to services and to nobody.
func isPerson(uid int) bool {
	first := 1000
	if runtime.GOOS == "darwin" {
		first = 501
	}
	const firstDynamic, lastNobody = 61184, 65535 // systemd's dynamic users, and then nobody
	return uid >= first && (uid < firstDynamic || uid > lastNobody)
}
