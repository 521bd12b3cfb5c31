package agent

import (
	"io"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
)

// A mourner is a small process that tells an agent on another host when the launcher has been killed.
//
// The end of the connection is not enough for that, since a jump host or a router may have closed it. So the mourner shares
// the input of ssh, and writes Request.Gone when its own input ends. It gives ssh some seconds to deliver that, and then
// kills it, as the guard would have done too early. A shared connection stays open for as long as the mourner lives.
type mourner struct {
	cmd       *exec.Cmd
	life      io.Closer // its input
	dismissed sync.Once
}

const mournerScript = `trap '' TERM HUP PIPE; read -r line; printf '\n%s\n' "$1" & exec >&-
for second in 1 2 3 4 5; do sleep 1; kill -0 "$2" || break; done; kill -9 0`

// startMourner returns nil if it cannot start one. ssh then stays in the care of the guard.
func startMourner(c *Conn) *mourner {
	cmd := exec.Command("/bin/sh", "-c", mournerScript, "rr-mourner", string(encode(Request{Gone: true})), strconv.Itoa(c.cmd.Process.Pid))
	cmd.Dir = "/"
	cmd.Stdout = c.in.to
	cmd.ExtraFiles = c.login.Lifelines()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: c.cmd.Process.Pid}
	life, err := cmd.StdinPipe()
	if err != nil || cmd.Start() != nil {
		return nil
	}

	c.guard.Release(c.cmd.Process.Pid)
	return &mourner{cmd: cmd, life: life}
}

// dismiss ends the mourner without a word, so that the input of ssh can end.
func (m *mourner) dismiss() {
	if m == nil {
		return
	}
	m.dismissed.Do(func() {
		_ = m.cmd.Process.Kill() // it may have been killed with ssh
		_ = m.cmd.Wait()
	})
}
