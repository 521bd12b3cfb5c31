package launcher

import (
	"fmt"
	"strings"
	"testing"
)

func TestRangeOptions(t *testing.T) {
	for _, tt := range []struct{ args, want string }{
		{"--nnodes 1:4", `{1 4 0 30s 10m0s 1m0s} at "127.0.0.1:29500"`},
		{"--nnodes 2:3 --max-restarts 5 --rdzv-endpoint a --node-rank 2 -silence 9s", `{2 3 5 30s 10m0s 9s} at "a:29400"`},
		{"--nnodes 2:3 -H a,b,c,d --rdzv-conf join_timeout=7,read_timeout=1,last_call_timeout=0", `{2 3 0 0s 7s 1m0s} at ""`},
		{"--nnodes 2:3 -hosts-from true -recover", `{2 3 3 30s 10m0s 1m0s} at ""`},
		{"--nnodes 1:4 --standalone", "no range"},
		{"--nnodes 2:2 --rdzv-conf anything", "no range"},

		{"--nnodes 3:4 -H a,b", "needs 3 hosts, but the list has only 2"},
		{"--nnodes 1:2 -H a,b -n 2", "use -nproc-per-node"},
		{"--nnodes 1:2 -detach", "-detach cannot be used"},
		{"--nnodes 1:2 -elastic", "without a restart"},
		{"--nnodes 1:2 --rdzv-endpoint a:7001 -port 7000 -n 2", "need other ports"},
		{"--nnodes 1:2 --rdzv-conf join_timeout=1m", "join_timeout=1m: expected a positive"},
		{"--nnodes 1:2 --rdzv-conf is_host=maybe", "true or false"},
		{"--nnodes 1:2 --rdzv-conf is_host", "KEY=VALUE"},
	} {
		o, err := readOptions(t, "", append(strings.Fields(tt.args), "true")...)
		got := "no range"
		if err != nil {
			got = err.Error()
		} else if o.hostRange != nil {
			got = fmt.Sprintf("%v at %q", o.hostRange.Rules, o.endpoint)
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("%s: %s; want %s", tt.args, got, tt.want)
		}
	}
}
