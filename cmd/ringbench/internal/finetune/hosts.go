package finetune

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"

	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/bench/machine"
)

// A host is where one launcher of a run is started. The zero value is the only host of a run without a link.
type host struct {
	index   int
	network *lab.Host // nil: it has only loopback
	first   *lab.Host // where the launchers meet
}

// hostsOf returns the hosts of a job, which last until world is closed.
func hostsOf(job Job, world *lab.Net) ([]host, error) {
	if !job.HasLink() {
		return []host{{}}, nil
	}

	networks, err := world.Hosts(job.Workers, job.Link)
	if err != nil {
		return nil, fmt.Errorf("-link: %w", err)
	}

	var hosts []host
	for i, network := range networks {
		hosts = append(hosts, host{i, network, networks[0]})
	}
	return hosts, nil
}

func (h host) name() string { return fmt.Sprint("host", h.index) }

// command returns a command for start. It cannot reach the real network, and is not reachable from there, although
// torchrun and torchft listen on every address. It has its own process IDs, so that all its processes end with it.
func (h host) command(ctx context.Context, words ...string) *exec.Cmd {
	options := []string{"--pid", "--mount-proc", "--kill-child"}
	if os.Geteuid() != 0 {
		options = append(options, "--map-root-user")
	}

	namespace, device, address := "--net", "lo", ""
	setup := "PATH=$PATH:/sbin ip link set lo up"
	if h.network != nil {
		namespace, device, address = "--uts", "eth0", h.network.Addr.String()
		setup = "hostname " + h.name() + " && mount -t tmpfs shm /dev/shm"
	}

	// The exit keeps the shell as process 1, which reaps orphans.
	shell := []string{namespace, "sh", "-c", setup + ` && "$@"; exit $?`, "sh"}
	cmd := exec.CommandContext(ctx, "unshare", slices.Concat(options, shell, words)...)
	cmd.Env = append(os.Environ(), "GLOO_SOCKET_IFNAME="+device, "RINGBENCH_HOST="+strconv.Itoa(h.index), "RINGBENCH_ADDRESS="+address)
	return cmd
}

// start starts a command on the host. The caller must call release when it has ended.
// Each of several hosts gets one processor, because a real host cannot use another's while that is idle.
func (h host) start(cmd *exec.Cmd) (release func(), err error) {
	if h.network == nil {
		return func() {}, cmd.Start()
	}
	return machine.Seated(func() error { return h.network.Do(cmd.Start) })
}
