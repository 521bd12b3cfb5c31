package launcher

import (
	"fmt"
	"strings"
	"testing"
)

func TestTorchrunOptions(t *testing.T) {
	for args, want := range map[string]string{
		"--standalone --nnodes 1 --nproc_per_node 3":             "3 workers, node -1 of 0 at , 0 restarts",
		"--nnodes 1:1 --rdzv-endpoint localhost:0":               "1 workers, node -1 of 0 at , 0 restarts",
		"--nnodes 2 -H a,b --nproc-per-node 2 -recover":          "4 workers, node -1 of 0 at , 3 restarts",
		"--nnodes 2 --max_restarts 5":                            "1 workers, node 0 of 2 at , 5 restarts",
		"--nnodes 2 --node_rank 1 --master_addr a":               "1 workers, node 1 of 2 at a:29500, 0 restarts",
		"--nnodes 4 --rdzv_backend c10d --rdzv_endpoint a":       "1 workers, node -1 of 4 at a:29400, 0 restarts",
		"--nnodes 2 --rdzv-endpoint [::1]:7 -recover -restart 2": "1 workers, node -1 of 2 at [::1]:7, 2 restarts",
		"--nnodes 4:1":                   "the smaller number first",
		"--nnodes 1:":                    "or a range such as",
		"--nnodes 3 -H a,b":              "places workers on 2 hosts",
		"--nnodes 2 --node-rank 2":       "must be less than -nnodes",
		"--nnodes 2 --standalone":        "this host alone",
		"--nnodes 2 --rdzv-endpoint a:0": "a port from 1 to 65535",
		"--nproc-per-node gpu":           "does not count GPUs",
	} {
		o, err := readOptions(t, "", append(strings.Fields(args), "true")...)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%d workers, node %d of %d at %s, %d restarts", o.n, o.node, o.nodes, o.endpoint, o.mostRestarts)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: %s; want %s", args, got, want)
		}
	}
}
