package jobs

import (
	"bytes"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/membership"
)

// TestKnownKey has an answer that was computed with Python's hmac module.
func TestKnownKey(t *testing.T) {
	const want = "1836d3d495dc5d8bff326744edae973a484972c9ffa7ac30f01cbd3dcd157895"
	if got := hex.EncodeToString(KeyOf([]byte("sixteen bytes or more"))); got != want {
		t.Errorf("key %s, want %s", got, want)
	}
}

// claim takes the post of a new job, whose folder is below the directory that it returns.
func claim(t *testing.T) (Charter, *Post, string) {
	t.Helper()
	state := t.TempDir()
	t.Setenv("XDG_STATE_HOME", state)

	c := newCharter("job")
	post, _, err := c.Claim(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(post.Release)
	return c, post, state
}

func TestPostIsOnLoopback(t *testing.T) {
	_, post, _ := claim(t)
	if at := post.Listener.Addr().(*net.TCPAddr); !at.IP.IsLoopback() {
		t.Errorf("the agent listens at %v", at)
	}
}

// The files hold the job's key, but never the options for workers, which have the secret.
func TestFilesOfAJobArePrivate(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0))
	c, _, state := claim(t)
	c.Mark(Finished)

	err := filepath.Walk(state, func(name string, info fs.FileInfo, err error) error {
		if err != nil || name == state {
			return err
		}
		if info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %v", name, info.Mode())
		}
		if text, _ := os.ReadFile(name); bytes.Contains(text, c.Private) {
			t.Errorf("%s has the private options", name)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

// A launcher sends the secret to its agent, and another user may listen at the port of an agent that has ended.
func TestLauncherRefusesAnAgentWithoutTheKey(t *testing.T) {
	c, post, _ := claim(t)
	config, err := membership.TLS(KeyOf([]byte("another secret")), c.ID, "host-a")
	if err != nil {
		t.Fatal(err)
	}
	config.VerifyConnection = nil
	impostor, err := tls.Listen("tcp", "127.0.0.1:0", config)
	if err != nil {
		t.Fatal(err)
	}

	var serving sync.WaitGroup
	defer serving.Wait()
	defer impostor.Close()
	serving.Go(func() {
		if conn, err := impostor.Accept(); err == nil {
			_ = json.NewEncoder(conn).Encode(Greeting{Charter: c})
			conn.Close()
		}
	})

	host, _ := os.Hostname()
	port := fmt.Appendf(nil, "%s %d", host, impostor.Addr().(*net.TCPAddr).Port)
	if err := os.WriteFile(filepath.Join(post.Dir, portFile), port, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := c.call(t.Context(), post.Dir); err == nil || !strings.Contains(err.Error(), "not certified") {
		t.Errorf("%v, want a key that is not certified", err)
	}
}

// A charter may come from another host. Its names become paths and arguments of ssh.
func TestUnsafeCharters(t *testing.T) {
	for what, change := range map[string]func(*Charter){
		"":                         func(*Charter) {},
		"a path as its ID":         func(c *Charter) { c.ID = "../job" },
		"a path as its run":        func(c *Charter) { c.Run = "../run" },
		"an option as a host":      func(c *Charter) { c.Hosts[0].Name = "-v" },
		"an option as its machine": func(c *Charter) { c.Hosts[0].Machine = "-v" },
	} {
		c := newCharter("job")
		c.Hosts = []Host{{Label: "a", Name: "a"}}
		change(&c)
		if err := c.Check(); (err == nil) != (what == "") {
			t.Errorf("a charter with %q: %v", what, err)
		}
	}
}
