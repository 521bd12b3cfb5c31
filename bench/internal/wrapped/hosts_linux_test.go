package main

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/bench/machine"
	"github.com/ringrun/ringrun/ring/slow"
)

// Emulated hosts with one processor each. They need root.

func needHosts(b *testing.B) {
	if err := lab.Possible(); err != nil {
		b.Skip(err)
	}
}

// hostsOf returns hosts whose links carry so many bytes a second.
func hostsOf(b *testing.B, count int, rate float64) []*lab.Host {
	world := lab.New()
	b.Cleanup(world.Close)
	hosts, err := world.Hosts(count, slow.Line{Rate: rate})
	if err != nil {
		b.Fatal(err)
	}
	return hosts
}

// onHosts runs a command on each host, and returns the output of all.
func onHosts(b *testing.B, hosts []*lab.Host, command func(host int) []string) (output string) {
	b.Helper()
	var commands []*exec.Cmd
	for i, host := range hosts {
		// With one name and one /dev/shm, the processes would share memory.
		setup := fmt.Sprintf(`hostname host%d && mount -t tmpfs shm /dev/shm && exec "$@"`, i)
		cmd := exec.CommandContext(b.Context(), "unshare", append([]string{"--uts", "--mount", "sh", "-c", setup, "sh"}, command(i)...)...)
		cmd.Dir = b.TempDir()
		cmd.Stdout = new(strings.Builder)
		cmd.Stderr = cmd.Stdout

		leave, err := machine.Seated(func() error { return host.Do(cmd.Start) })
		if err != nil {
			b.Fatal(err)
		}
		defer leave()
		commands = append(commands, cmd)
	}

	for _, cmd := range commands {
		if err := cmd.Wait(); err != nil {
			b.Fatalf("%v: %v\n%s", cmd, err, cmd.Stdout)
		}
		output += fmt.Sprint(cmd.Stdout)
	}
	return output
}

// together makes one run on all hosts, with the default encryption. words are further options of the launchers, and the training.
// ofFirst are options that only the first launcher gets.
func together(b *testing.B, hosts []*lab.Host, launcher string, words []string, ofFirst ...string) string {
	b.Helper()
	secret := filepath.Join(b.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(rand.Text()), 0o600); err != nil {
		b.Fatal(err)
	}

	return onHosts(b, hosts, func(host int) []string {
		nodes := fmt.Sprintf("--nproc_per_node 1 --nnodes %d --node_rank %d --master_addr %v --master_port 29500", len(hosts), host, hosts[0].Addr)
		command := append([]string{launcher, "-secret-file", secret}, strings.Fields(nodes)...)
		if host == 0 {
			command = append(command, ofFirst...)
		}
		return append(command, words...)
	})
}

// betweenHosts has the workloads for hosts. A row of the GPT's batch is a sequence of 64 tokens.
var betweenHosts = []workload{
	{"mlp", 5120, 128, 3}, {"mlp", 5120, 1024, 10},
	{"vae", 5120, 128, 2}, {"vae", 5120, 1024, 6},
	{"recommender", 5120, 128, 4}, {"recommender", 5120, 1024, 20},
	{"convnet", 1280, 128, 1}, {"convnet", 3072, 1024, 1},
	{"gpt64", 768, 128, 1}, {"gpt64", 3072, 1024, 1},
}
