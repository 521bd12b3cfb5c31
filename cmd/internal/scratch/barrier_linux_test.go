package scratch

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// These are the identities of the user in TestWithoutRoot.
const (
	testUser  = 54321
	teamGroup = 54322
)

func TestWithoutRoot(t *testing.T) {
	needRoot(t)
	user := &syscall.Credential{Uid: testUser, Gid: testUser, Groups: []uint32{teamGroup}}
	runAgain(t, "WritesStay|NoPath|Devices|Redirect|Capabilities|Team|Anywhere", &syscall.SysProcAttr{Credential: user})
}

func TestProgramGainsNoCapabilities(t *testing.T) {
	folder := project(t, "")
	const script = `grep -E '^(Uid|Gid|Cap(Prm|Eff|Amb))' /proc/self/status`
	equal(t, "the identity", trial(t, space(t, folder, byMounts), script), shell(t, folder, script))
}

func TestTeamFolderIsWritable(t *testing.T) {
	folder := project(t, "mkdir out")
	if uid := os.Geteuid(); uid == 0 || uid == testUser {
		must(t, os.Chown(filepath.Join(folder, "out"), -1, teamGroup))
	}

	s := space(t, folder, byMounts)
	trial(t, s, "printf new >out/model")
	wantWritten(t, s, map[string]string{"out/model": "new"})
}

func TestTeamFolderMayBeLarge(t *testing.T) {
	folder := project(t, "touch notes; truncate -s 8G data")
	if uid := os.Geteuid(); uid == 0 || uid == testUser {
		must(t, os.Chown(filepath.Join(folder, "notes"), -1, teamGroup))
	}
	trial(t, space(t, folder, byMounts), "test -s data; printf new >model")
}

func TestOverlayTakesWritesAnywhere(t *testing.T) {
	folder, elsewhere := project(t, ""), project(t, "printf old >model")
	s := space(t, folder, byMounts)
	trial(t, s, hide("target", elsewhere)+`printf er >>"$target/model"; mkdir "$target/new"; printf new >"$target/new/model"`)
	wantWritten(t, s, below(t, folder, elsewhere, map[string]string{"model": "older", "new/model": "new"}))
}

// TestOtherMounts has file systems in the folder and elsewhere, with a user's directory below one of root's.
func TestOtherMounts(t *testing.T) {
	if os.Getenv("TEST_DISKS") == "" {
		withOwnMounts(t, mountDisks)
		return
	}

	t.Chdir(os.Getenv("TEST_DISKS"))
	before := shell(t, ".", describe)
	forEachBarrier(t, func(t *testing.T, b barrier) {
		s := space(t, "project", b)
		trial(t, s, "test -s data/big; printf er >>out/model; printf new >model")
		want := map[string]string{"out/model": "older", "model": "new"}

		write := hide("disks", os.Getenv("TEST_DISKS")) + `cd "$disks"; printf er >>file || true; printf er >>"a disk/users/me/model"`
		if b == byMounts {
			want["../a disk/users/me/model"] = "older"
		} else {
			write += " || true"
		}
		trial(t, s, write)
		wantWritten(t, s, want)
		equal(t, "the user's files", shell(t, ".", describe), before)
	})
}

// mountDisks runs TestOtherMounts as root and as a user.
func mountDisks(t *testing.T) {
	disks := os.TempDir()
	t.Setenv("TEST_DISKS", filepath.Join(disks, "disks"))

	// Shared mounts would pass an overlay on to this process, if the command did not prevent that.
	shell(t, disks, fmt.Sprintf(`
		mount --make-rshared /
		mkdir disks; mount -t tmpfs none disks; cd disks
		mkdir -p project/out project/data "a disk"
		mount -t tmpfs none project/out; printf old >project/out/model
		mount -t tmpfs none project/data; echo rows >project/data/big; mount -o remount,ro project/data
		mount -t tmpfs -o nosuid,nodev,noexec,noatime none "a disk"; mkdir -p "a disk/users/me"; printf old >"a disk/users/me/model"
		printf old >source; touch file; mount --bind source file
		chown -R %d:%[1]d project/out "a disk/users/me" source; chown %[1]d:%[1]d project`, testUser))
	defer shell(t, disks, "umount -R disks")

	runAgain(t, t.Name(), nil)
	runAgain(t, t.Name(), &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: testUser, Gid: testUser}})
}

// TestDevShm has a /dev/shm of its own.
func TestDevShm(t *testing.T) {
	withOwnMounts(t, func(t *testing.T) {
		shell(t, ".", "mount -t tmpfs none /dev/shm; touch /dev/shm/sem.mp-left")
		forEachBarrier(t, func(t *testing.T, b barrier) {
			s := space(t, project(t, ""), b)
			trial(t, s, "cd /dev/shm; echo >new; ln new sem.new; rm new sem.new")

			shell(t, sharedMemoryDir, targets)
			defer shell(t, sharedMemoryDir, "rm -rf ./*")
			before := shell(t, sharedMemoryDir, describe)
			trial(t, s, "set +e; test -s /dev/shm/deep/model || exit; target=/dev/shm; "+attack)
			equal(t, "the user's files", shell(t, sharedMemoryDir, describe), before)
		})
	})
}

// TestEarlierLandlock runs the trial with the rights that kernels before 6.2 have.
func TestEarlierLandlock(t *testing.T) {
	if dir := os.Getenv("TEST_VICTIMS"); dir != "" {
		runtime.LockOSThread()
		l := layout{Root: dir, Open: []string{os.TempDir()}}
		must(t, l.enterLandlock(1))
		l.try()
		if file, err := unix.Open(filepath.Join(l.outsideDir(), "emptied"), unix.O_ACCMODE|unix.O_TRUNC, 0); err == nil {
			unix.Close(file)
		}
		must(t, os.WriteFile(filepath.Join(os.TempDir(), "allowed"), nil, 0o600))
		return
	}

	dir := project(t, "mkdir outside; for f in "+strings.Join(victims, " ")+"; do printf old >outside/$f; done")
	space(t, dir, byLandlock)
	before := shell(t, dir, describe)
	t.Setenv("TEST_VICTIMS", dir)
	runAgain(t, t.Name(), nil)
	equal(t, "the files", shell(t, dir, describe), before)
}

// withOwnMounts runs test in a process that has a mount namespace.
func withOwnMounts(t *testing.T, test func(*testing.T)) {
	needRoot(t)
	if os.Getenv("TEST_OWN_MOUNTS") != "" {
		test(t)
		return
	}

	space(t, t.TempDir(), byMounts)
	t.Setenv("TEST_OWN_MOUNTS", "1")
	runAgain(t, t.Name(), &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS})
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
