package services

import (
	"fmt"
	"testing"
)

// TestOneNameForSeveralHosts gives one RINGRUN_HOST to hosts that share neither a disk nor memory. The third has its own launcher.
func TestOneNameForSeveralHosts(t *testing.T) {
	f := newFarm(newCluster(t))
	a, b, c := f.servers[0], f.servers[1], f.servers[2]
	program := fmt.Sprintf(" -silence 4s -checkpoint saved adder %s %d", f.path("hold"), farmEpochs)

	first := a.login("RINGRUN_HOST=lab ringrun -H a:2,b" + program)
	await(t, first.output, "among 3$")
	second := c.login("ringrun -env RINGRUN_HOST=lab -join " + a.run("ringrun ticket -owner 2>/dev/null") + program)
	await(t, second.output, "among 4$")

	b.replacesWorker()
	await(t, first.output, `4 peers \(p3 joined`)
	for _, h := range f.servers {
		expect(t, h.run("tr '\\0' '\\n' </proc/"+h.workers()[0]+"/environ"), "^RINGRUN_HOST=lab$")
	}

	f.release()
	expectNo(t, first.ends(0, rightResult), "ignoring")
	second.ends(0, rightResult)
	expect(t, a.run("ls saved"), `\.ckpt$`)
}
