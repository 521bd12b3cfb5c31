package filelock

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/filelock/nolocks"
)

// onEachDisk runs a test with flock, and with each error by which a file system refuses it.
func onEachDisk(t *testing.T, test func(t *testing.T, path string)) {
	for name, errno := range map[string]syscall.Errno{"flock": 0, "ENOLCK": syscall.ENOLCK, "ENOSYS": syscall.ENOSYS, "EOPNOTSUPP": syscall.EOPNOTSUPP} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "lock")
			if errno == 0 {
				test(t, path)
				return
			}
			nolocks.Imitate(t, errno, func() { test(t, path) })
		})
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func age(t *testing.T, path string) {
	t.Helper()
	past := time.Now().Add(-2 * leaseTime)
	check(t, os.Chtimes(path, past, past))
}

func TestOneHolderAtATime(t *testing.T) {
	waitOnce := func(path string) (func(), error) {
		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(ErrHeld)
		return Wait(ctx, path)
	}

	onEachDisk(t, func(t *testing.T, path string) {
		for name, lock := range map[string]func(string) (func(), error){"Try": Try, "Wait": waitOnce} {
			for range 2 {
				unlock, err := lock(path)
				check(t, err)
				if _, err := lock(path); !errors.Is(err, ErrHeld) {
					t.Errorf("%s for a second holder: %v, want ErrHeld", name, err)
				}
				unlock()
			}
		}
	})
}

func TestWaitOutlastsADeadHolder(t *testing.T) {
	onEachDisk(t, func(t *testing.T, path string) {
		check(t, os.WriteFile(path+".lease", nil, 0o600))
		age(t, path+".lease")

		unlock, err := Wait(t.Context(), path)
		check(t, err)
		unlock()
	})
}

func TestShare(t *testing.T) {
	onEachDisk(t, func(t *testing.T, path string) {
		user, err := open(path)
		check(t, err)
		other, err := open(path)
		check(t, err)
		defer other.Close()

		age(t, path)
		Share(user)
		if IsUnused(other) {
			t.Error("a shared file counts as unused")
		}

		user.Close()
		age(t, path)
		if !IsUnused(other) {
			t.Error("the file counts as used, long after its user has closed it")
		}
	})
}

func TestLeaseIsRenewed(t *testing.T) {
	t.Parallel()
	nolocks.Imitate(t, syscall.ENOLCK, func() { awaitRenewal(t) })
}

func awaitRenewal(t *testing.T) {
	f, err := open(filepath.Join(t.TempDir(), "lock"))
	check(t, err)
	defer f.Close()

	Share(f)
	age(t, f.Name())
	for deadline := time.Now().Add(time.Minute); IsUnused(f); time.Sleep(retryPause) {
		if time.Now().After(deadline) {
			t.Fatal("the lease was not renewed")
		}
	}
}
