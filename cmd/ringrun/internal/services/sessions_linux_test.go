package services

import (
	"fmt"
	"testing"
)

// oneSession is for a server that allows one session at a time, and at which ssh cannot log in again by itself.
const oneSession = secondFactor + " -o MaxSessions=1 -o LogLevel=VERBOSE"

// expectLogins checks how many logins a server with oneSession has seen, and that all have succeeded.
func (s *site) expectLogins(h *host, want int) {
	s.t.Helper()
	s.expectLog(h, "Connection from", want)
	s.expectLog(h, "Accepted password", want)
}

func TestSSHResultsNeedOneSession(t *testing.T) {
	s := newSite(newMergeCluster(t))
	a := s.server("a", oneSession)

	s.laptop.login(s.askpass("sesame")+s.finish("-H a")).ends(0, "fetched from host a .*: model")
	expect(t, s.laptop.read("model"), "each sample was used 1 to 1 times")
	s.expectLogins(a, 1)
}

// A launcher attaches, and copies the program from the run's only host to a new one.
func TestSSHAttachNeedsOneSession(t *testing.T) {
	s := newSite(newMergeCluster(t))
	a, b := s.server("a", oneSession), s.server("b", oneSession)
	ringrun := s.askpass("sesame") + "ringrun "
	s.laptop.login(ringrun + fmt.Sprintf("-detach -silence 20s -H a adder %s %d", s.path("hold"), farmEpochs)).ends(0)

	attached := s.laptop.login(ringrun + "attach -hosts-from 'echo a; echo b'")
	s.awaitGroup(a, b)
	s.release()
	attached.ends(0, "fetched from host")
	expect(t, s.laptop.read("model"), rightResult)
	s.expectLogins(a, 2)
	s.expectLogins(b, 1)
}

// The server has lost its agent and the program when a launcher attaches.
func TestSSHNewCopyNeedsOneSession(t *testing.T) {
	s := newSite(newCluster(t))
	a, b := s.server("a", oneSession), s.server("b", oneSession)
	ringrun := s.askpass("sesame") + "ringrun "
	s.laptop.login(ringrun + fmt.Sprintf("-detach -silence 4s -H a,b adder %s %d", s.path("hold"), farmEpochs)).ends(0)
	b.root("kill -KILL $(pgrep -u ada -x 'ringrun|adder'); rm " + home + "/.cache/ringrun/*/adder")
	s.awaitGroup(a)

	attached := s.laptop.login(ringrun + "attach")
	s.awaitGroup(a, b)
	s.release()
	attached.ends(0, rightResult)
	s.expectLogins(a, 2)
	s.expectLogins(b, 2)
}

// The ssh of this test imitates a server that has not yet handled the end of the last session when each command begins.
func TestSSHRefusedSessionIsRequestedAgain(t *testing.T) {
	s := newSite(newMergeCluster(t))
	a := s.server("a", "")
	s.laptop.put("bin/ssh", `#!/bin/sh
case "$*" in *ClearAllForwardings*"exec cat"*) ;; *ClearAllForwardings*)
	if ! rmdir ~/refused 2>/dev/null; then
		mkdir ~/refused
		echo "mux_client_request_session: session request failed: Session open refused by peer" >&2
		exec /usr/bin/ssh -o ControlPath=none "$@"
	fi
esac
exec /usr/bin/ssh "$@"`)

	expectNo(t, s.laptop.login("chmod +x bin/ssh && PATH=~/bin:$PATH "+s.finish("-H a")).ends(0), "host a:")
	s.expectLog(a, "Accepted", 1)
}
