package main

import (
	"bufio"
	"flag"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/bench/lab"
)

var horovod = flag.String("horovod", "", "run Horovod with this `PYTHON`, which has MPICH's mpiexec beside it")

// BenchmarkRivals reports the milliseconds of a step between hosts, and the speed against DDP, Horovod and the better of them.
// A rival takes long to start, so it runs all workloads in each of its turns, and each reports the medians of these.
func BenchmarkRivals(b *testing.B) {
	needHosts(b)
	if *python == "" || *horovod == "" {
		b.Skip("needs -python and -horovod")
	}
	program, launcher := build(b)

	for _, count := range []int{2, 4} {
		for _, gigabits := range []float64{1, 10} {
			b.Run(fmt.Sprintf("hosts=%d/rate=%vgbit", count, gigabits), func(b *testing.B) {
				hosts := hostsOf(b, count, gigabits*1e9/8)
				results := make(map[workload]map[string][]float64)
				for range rivalTurns {
					ofDDP, ofHorovod := withDDP(b, hosts), withHorovod(b, hosts)
					for _, w := range betweenHosts {
						own := figure(b, together(b, hosts, launcher, append([]string{program}, w.options(32, 1)...)), "samples/s")
						ddp, horovod := figure(b, ofDDP, w.String()), figure(b, ofHorovod, w.String())
						results[w] = withTurn(results[w], map[string]float64{
							"ms-step": 1000 * float64(w.batch) / own, "x-ddp": own / ddp, "x-horovod": own / horovod, "x-best": own / max(ddp, horovod),
						})
					}
				}

				for _, w := range betweenHosts {
					b.Run(fmt.Sprintf("model=%s/batch=%d", w.model, w.batch), func(b *testing.B) { reportMedians(b, results[w]) })
				}
			})
		}
	}
}

const rivalTurns = 3

// String returns the workload as bench/versus/wrapped_hosts.py takes it.
func (w workload) String() string {
	return fmt.Sprintf("%s,%d,%d,%d", w.model, w.rows, w.batch, w.epochs)
}

func rivalCommand(b *testing.B, python, rival string) []string {
	command := append(tunedScript(b, python, "wrapped_hosts.py"), rival)
	for _, w := range betweenHosts {
		command = append(command, w.String())
	}
	return command
}

func withDDP(b *testing.B, hosts []*lab.Host) string {
	return onHosts(b, hosts, func(host int) []string {
		settings := fmt.Sprintf("env RANK=%d WORLD_SIZE=%d MASTER_ADDR=%v MASTER_PORT=29600 GLOO_SOCKET_IFNAME=eth0", host, len(hosts), hosts[0].Addr)
		return append(strings.Fields(settings), rivalCommand(b, *python, "ddp")...)
	})
}

// horovodSettings keep UCX on the link, make MPICH use its ring and sleep between polls, and shorten Horovod's wait for further
// gradients.
const horovodSettings = "env UCX_TLS=tcp,self UCX_NET_DEVICES=eth0 MPIR_CVAR_ENABLE_HEAVY_YIELD=1 MPIR_CVAR_ALLREDUCE_INTRA_ALGORITHM=ring " +
	"HOROVOD_CYCLE_TIME=0.5"

// withHorovod starts the ranks itself, because the hosts have no sshd. mpiexec only prints the command for each.
func withHorovod(b *testing.B, hosts []*lab.Host) string {
	var names []string
	for i := range hosts {
		names = append(names, fmt.Sprint("host", i))
	}
	options := fmt.Sprintf("-launcher manual -localhost %v -hosts %s -n %d -genvnone", hosts[0].Addr, strings.Join(names, ","), len(hosts))
	arguments := slices.Concat(strings.Fields(options), rivalCommand(b, *horovod, "horovod"))
	mpiexec := exec.CommandContext(b.Context(), filepath.Join(filepath.Dir(*horovod), "mpiexec"), arguments...)
	mpiexec.Stderr = new(strings.Builder)

	pipe, err := mpiexec.StdoutPipe()
	if err == nil {
		err = hosts[0].Do(mpiexec.Start)
	}
	if err != nil {
		b.Fatal(err)
	}

	printed := bufio.NewReader(pipe)
	onHosts(b, hosts, func(int) []string {
		line, _ := printed.ReadString('\n')
		proxy, isCommand := strings.CutPrefix(line, "HYDRA_LAUNCH: ")
		if !isCommand {
			b.Fatalf("%v is not that of MPICH: it has printed %q", mpiexec.Path, line)
		}
		return strings.Fields(horovodSettings + " " + proxy)
	})

	output, err := io.ReadAll(printed)
	if err == nil {
		err = mpiexec.Wait()
	}
	if err != nil {
		b.Fatalf("%v: %v\n%s", mpiexec, err, mpiexec.Stderr)
	}
	return string(output)
}
