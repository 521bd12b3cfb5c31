package scratch

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// These are the identities of the user in TestWithoutRoot.
const (
	testUser  = 54321
	teamGroup = 54322
)

func TestWithoutRoot(t *testing.T) {
	needRoot(t)
	user := &syscall.Credential{Uid: testUser, Gid: testUser, Groups: []uint32{teamGroup}}
	runAgain(t, "Writes|ProgramGets|Capabilities|Team|Data", &syscall.SysProcAttr{Credential: user})
}

func TestProgramGainsNoCapabilities(t *testing.T) {
	needOverlay(t)
	folder := project(t, "")
	const script = `grep -E '^(Uid|Gid|Cap(Prm|Eff|Amb))' /proc/self/status`
	equal(t, "the identity", trial(t, space(t, folder, openOverlay), script), shell(t, folder, script))
}

func TestTeamFolderIsWritable(t *testing.T) {
	folder := project(t, "mkdir out")
	if uid := os.Geteuid(); uid == 0 || uid == testUser {
		must(t, os.Chown(filepath.Join(folder, "out"), -1, teamGroup))
	}

	s := space(t, folder, chooseMethod)
	trial(t, s, "printf new >out/model")
	wantWritten(t, s, map[string]string{"out/model": "new"})
}

func TestTeamFolderMayBeLarge(t *testing.T) {
	needOverlay(t)
	folder := project(t, "touch notes; truncate -s 8G data")
	if uid := os.Geteuid(); uid == 0 || uid == testUser {
		must(t, os.Chown(filepath.Join(folder, "notes"), -1, teamGroup))
	}
	trial(t, space(t, folder, chooseMethod), "test -s data; printf new >model")
}

func TestMountsBelowTheFolder(t *testing.T) {
	needRoot(t)
	needOverlay(t)
	if os.Getenv("TEST_OWN_MOUNTS") == "" {
		t.Setenv("TEST_OWN_MOUNTS", "1")
		runAgain(t, t.Name(), &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS})
		return
	}

	// Shared mounts would pass an overlay on to this process, if the command did not prevent that.
	folder := project(t, `
		mount --make-rshared /
		mkdir out data
		mount -t tmpfs none out; printf old >out/model
		mount -t tmpfs none data; truncate -s 8G data/big; mount -o remount,ro data`)
	defer shell(t, folder, "umount out data")

	forBothMethods(t, func(t *testing.T, open opener) {
		s := space(t, folder, open)
		trial(t, s, "test -s data/big; printf er >>out/model")
		wantWritten(t, s, map[string]string{"out/model": "older"})
		equal(t, "the user's file", shell(t, folder, "cat out/model"), "old")
	})
}

func needRoot(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
}

// runAgain runs the tests that match pattern in a new process, from an executable that every user can reach.
func runAgain(t testing.TB, pattern string, attributes *syscall.SysProcAttr) {
	t.Helper()
	dir, err := os.MkdirTemp("/tmp", "scratch")
	must(t, err)
	defer removeAll(dir)
	must(t, os.Chmod(dir, os.ModeSticky|0o777))

	executable := filepath.Join(dir, "test")
	must(t, copyFile(t.Context(), "/proc/self/exe", executable, false))
	must(t, os.Chmod(executable, 0o755))

	cmd := exec.Command(executable, "-test.v", "-test.run", pattern)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "TMPDIR="+dir)
	cmd.SysProcAttr = attributes
	if text := output(t, cmd); strings.Contains(text, "--- SKIP") {
		t.Skipf("some tests were skipped:\n%s", text)
	}
}
