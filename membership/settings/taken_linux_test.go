package settings

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// TestStartedAgain checks that a program which starts itself again after TakeEnv still finds a secret, although its
// environment no longer has it: by exec, as a child, and as a child that has lost the inherited descriptors.
func TestStartedAgain(t *testing.T) {
	if how := os.Getenv("TEST_AGAIN"); how != "" {
		startAgain(how)
		return
	}
	for _, how := range []string{"exec", "child", "closed"} {
		first := exec.Command(os.Args[0], "-test.run", "^TestStartedAgain$")
		first.Env = append(os.Environ(), "TEST_AGAIN="+how, "TEST_KEY=hunter2")
		out, err := first.CombinedOutput()
		if want := "key hunter2, in the environment: false"; err != nil || !strings.Contains(string(out), want) {
			t.Errorf("%s: %v, and the program printed %q; want %q", how, err, out, want)
		}
	}
}

func startAgain(how string) {
	inEnvironment := strings.Contains(strings.Join(os.Environ(), " "), "hunter2")
	var key string
	if _, err := (Table{{At: &key, Env: "TEST_KEY", Secret: true}}).TakeEnv(); err != nil {
		panic(err)
	}
	os.Setenv("TEST_AGAIN", "done")

	switch how {
	case "done":
		fmt.Printf("key %s, in the environment: %t\n", key, inEnvironment)
		return
	case "exec":
		panic(syscall.Exec(os.Args[0], os.Args, os.Environ()))
	case "closed":
		syscall.CloseOnExec(taken.stash.fd)
	}
	child := exec.Command(os.Args[0], os.Args[1:]...)
	child.Stdout = os.Stdout
	if err := child.Run(); err != nil {
		panic(err)
	}
}
